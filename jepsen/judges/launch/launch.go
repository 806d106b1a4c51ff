// Package launch starts the processes that the judges talk to, on free ports of the loopback interface.
package launch

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"syscall"
	"time"
)

const startsWithin = 60 * time.Second

// FreeAddress returns an address on which nothing listens now.
func FreeAddress() (string, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	return listener.Addr().String(), listener.Close()
}

// Start runs a command, and returns a function that kills it. The process also ends with this one.
func Start(command *exec.Cmd, log io.Writer) (stop func(), err error) {
	command.Stdout, command.Stderr = log, log
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := command.Start(); err != nil {
		return nil, err
	}
	return func() {
		// Both fail only if the process has already ended, or report the kill.
		_ = command.Process.Kill()
		_ = command.Wait()
	}, nil
}

// UntilLogged waits until a log file contains `text`.
func UntilLogged(path, text string) error {
	return until(func() error {
		log, err := os.ReadFile(path)
		if err == nil && !bytes.Contains(log, []byte(text)) {
			return fmt.Errorf("%s does not say %q", path, text)
		}
		return err
	})
}

func untilOpen(address string) error {
	return until(func() error {
		connection, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		return connection.Close()
	})
}

func until(try func() error) error {
	for deadline := time.Now().Add(startsWithin); ; time.Sleep(10 * time.Millisecond) {
		err := try()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("no start within %s: %w", startsWithin, err)
		}
	}
}

// Proxy starts `holdfast proxy` for a list of endpoints, and returns its address.
func Proxy(holdfast, endpoints string, log io.Writer, flags ...string) (address string, stop func(), err error) {
	if address, err = FreeAddress(); err != nil {
		return "", nil, err
	}
	arguments := append([]string{"proxy", "--listen", address, "--endpoints", endpoints}, flags...)
	if stop, err = Start(exec.Command(holdfast, arguments...), log); err != nil {
		return "", nil, err
	}
	if err = untilOpen(address); err != nil {
		stop()
		return "", nil, err
	}
	return address, stop, nil
}
