// Package launch starts the processes that the judges talk to, on free ports of the loopback interface.
package launch

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"syscall"
	"time"
)

const opensWithin = 60 * time.Second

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

// UntilOpen waits until an address takes connections.
func UntilOpen(address string) error {
	for deadline := time.Now().Add(opensWithin); ; time.Sleep(10 * time.Millisecond) {
		connection, err := net.Dial("tcp", address)
		if err == nil {
			return connection.Close()
		}
		if time.Now().After(deadline) {
			return errors.Join(fmt.Errorf("%s has not opened within %s", address, opensWithin), err)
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
	if err = UntilOpen(address); err != nil {
		stop()
		return "", nil, err
	}
	return address, stop, nil
}
