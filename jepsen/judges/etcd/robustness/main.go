// Command robustness has etcd's robustness checks judge a cluster under faults.
//
//	runs, planted ─▶ holdfast-jepsen run --exec ─▶ judge ─▶ etcd's traffic ─▶ histories ─┐
//	                  (cluster and faults)           │                                   ├─▶ etcd's validators
//	                                                 └─▶ one watch per node ─▶ order ────┘
//
// The exit code is 0 for valid, 1 for invalid and 2 for unknown.
package main

import (
	"flag"
	"fmt"
	"os"
)

const usage = `usage: robustness COMMAND [FLAG...]

  runs     draw clusters and faults from seeds, and judge each
  planted  judge servers with planted bugs, each of which must be rejected
  judge    send traffic to HOLDFAST_ENDPOINTS, and judge the answers

Add -h to a command for its flags.`

// parse refuses a stray word, after which Go would ignore all flags.
func parse(flags *flag.FlagSet, arguments []string) error {
	if err := flags.Parse(arguments); err != nil || flags.NArg() == 0 {
		return err
	}
	return fmt.Errorf("%q is no flag", flags.Arg(0))
}

func main() {
	commands := map[string]func([]string) (Verdict, error){"runs": runs, "planted": planted, "judge": judge}
	if len(os.Args) < 2 || commands[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, usage)
		os.Exit(Unknown.exitCode())
	}
	verdict, err := commands[os.Args[1]](os.Args[2:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "robustness:", err)
		verdict = Unknown
	}
	os.Exit(verdict.exitCode())
}
