// Command kubernetes runs the storage tests of Kubernetes' API server on etcd, on Holdfast, and on Holdfast behind
// its proxy. It fails if a test passes on etcd and not on Holdfast. Run it in the directory of its module.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"go.etcd.io/etcd/server/v3/embed"
)

// The tests of the store and of the watch cache call every function of k8s.io/apiserver/pkg/storage/testing.
var packages = []string{
	"k8s.io/apiserver/pkg/storage/etcd3",
	"k8s.io/apiserver/pkg/storage/cacher",
	"k8s.io/apiserver/pkg/storage/storagebackend/factory",
}

// Results says of each test and subtest whether it has passed. A skipped one is missing.
type Results map[string]bool

func main() {
	etcd := flag.String("etcd", "", "the etcd `program`, as an absolute path")
	holdfast := flag.String("holdfast", "", "the Holdfast `program`, as an absolute path")
	out := flag.String("out", "", "the `directory` for the output of the tests and of the servers")
	only := flag.String("run", "", "run only the tests that match this `pattern`")
	flag.Parse()
	if !filepath.IsAbs(*etcd) || !filepath.IsAbs(*holdfast) || *out == "" {
		flag.Usage()
		os.Exit(2)
	}
	// The proxy serves only Holdfast, so etcd without it is the measure for both ways.
	theirs := mustRun(*etcd, "", *only, filepath.Join(*out, "etcd"))
	if failed := failures(theirs); len(failed) > 0 {
		fmt.Fprintln(os.Stderr, "kubernetes: the tests do not work here, because these fail on etcd:", failed)
		os.Exit(2)
	}
	hasPassed := true
	for _, proxy := range []string{"", *holdfast} {
		way := map[bool]string{true: "direct", false: "proxy"}[proxy == ""]
		ours := mustRun(*holdfast+"\netcd", proxy, *only, filepath.Join(*out, "holdfast-"+way))
		for _, name := range lost(theirs, ours) {
			fmt.Printf("%s: only etcd passes %s\n", way, name)
			hasPassed = false
		}
	}
	if !hasPassed {
		os.Exit(1)
	}
}

// lost returns the tests that pass in `theirs`, and fail or do not run in `ours`.
func lost(theirs, ours Results) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(theirs)), func(name string) bool { return !theirs[name] || ours[name] })
}

// failures returns the tests and the packages that have not passed.
func failures(results Results) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(results)), func(name string) bool { return results[name] })
}

func mustRun(server, proxy, only, dir string) Results {
	results, err := runTests(server, proxy, only, dir)
	if err != nil {
		fmt.Fprintln(os.Stderr, "kubernetes:", err)
		os.Exit(2)
	}
	return results
}

func runTests(server, proxy, only, dir string) (Results, error) {
	logs, err := filepath.Abs(filepath.Join(dir, "servers"))
	if err = errors.Join(err, os.RemoveAll(logs), os.MkdirAll(logs, 0o755)); err != nil {
		return nil, err
	}
	// Most tests wait, so the packages run side by side.
	command := exec.Command("go", append([]string{"test", "-json", "-count=1", "-p=3", "-vet=off", "-timeout=20m", "-run=" + only}, packages...)...)
	command.Env = append(os.Environ(), embed.ServerVariable+"="+server, embed.ProxyVariable+"="+proxy, embed.LogsVariable+"="+logs)
	command.Stderr = os.Stderr
	events, runErr := command.Output()
	results, output, err := parse(events)
	started, countErr := os.ReadDir(logs)
	if err = errors.Join(err, countErr, os.WriteFile(filepath.Join(dir, "tests.log"), output, 0o644)); err != nil {
		return nil, err
	}
	passed := len(lost(results, nil))
	fmt.Printf("%s: %d of %d tests and subtests pass, on %d servers\n", filepath.Base(dir), passed, len(results), len(started))
	// A package can fail outside of its tests, as in its build.
	results["all packages"] = runErr == nil
	if passed == 0 || len(started) == 0 {
		return nil, errors.Join(fmt.Errorf("no test has judged a server; see %s", dir), runErr)
	}
	return results, nil
}

// parse reads the events of `go test -json`. It returns the results, and what the tests have printed.
func parse(events []byte) (results Results, output []byte, err error) {
	results = Results{}
	for decoder := json.NewDecoder(bytes.NewReader(events)); decoder.More(); {
		var event struct{ Action, Package, Test, Output string }
		if err := decoder.Decode(&event); err != nil {
			return nil, nil, err
		}
		output = append(output, event.Output...)
		switch name := filepath.Base(event.Package) + "." + event.Test; {
		case event.Test == "":
		case event.Action == "run", event.Action == "pass":
			results[name] = event.Action == "pass"
		case event.Action == "skip":
			delete(results, name)
		}
	}
	return results, output, nil
}
