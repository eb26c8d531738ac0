//go:build linux

// Package session runs the command of a user in a unit. The program that it starts, such as podman exec, is not
// the parent of that command, and its death would leave the command running. So each command gets a variable, by
// which end finds it and its children.
package session

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/creack/pty"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/unit"
)

// variable has the value MACHINE/PID/RANDOM, with the ID of this process.
const variable = "STRAKE_EXEC="

func ownPrefix(machine string) string { return fmt.Sprint(machine, "/", os.Getpid(), "/") }

// EndOrphans ends the commands of earlier processes on a machine, which have lost their connections.
func EndOrphans(machine string) {
	end(func(mark string) bool {
		return strings.HasPrefix(mark, machine+"/") && !strings.HasPrefix(mark, ownPrefix(machine))
	})
}

// Run implements [api.Executor] for a unit of this machine.
func Run(ctx context.Context, runner unit.Enterer, machine, name string, e api.Exec) (status int, err error) {
	mark := ownPrefix(machine) + rand.Text()
	e.Env = append(slices.Clip(e.Env), variable+mark)
	argv, err := runner.Enter(ctx, name, e.Command)
	if err != nil {
		return 0, err
	}
	cmd := command.New(context.WithoutCancel(ctx), argv...) // the function below ends it
	start := startWithPipes
	if e.Terminal {
		start = startWithTerminal
	}
	wait, err := start(cmd, e)
	if err != nil {
		return 0, err
	}
	stop := context.AfterFunc(ctx, func() {
		isOwn := func(found string) bool { return found == mark }
		end(isOwn)
		_ = cmd.Process.Kill() // it may have ended
		time.Sleep(time.Second)
		end(isOwn) // the command may have been starting
	})
	err = wait()
	if !stop() {
		return 0, ctx.Err()
	}
	if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
		return 0, err
	}
	if s, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); ok && s.Signaled() {
		return 128 + int(s.Signal()), nil
	}
	return cmd.ProcessState.ExitCode(), nil
}

func startWithPipes(cmd *exec.Cmd, e api.Exec) (wait func() error, err error) {
	cmd.Stdout, cmd.Stderr = e.Stdout, e.Stderr
	stdin, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err == nil {
		go feed(stdin, e.Stdin, func() { _ = stdin.Close() })
	}
	return cmd.Wait, err
}

func startWithTerminal(cmd *exec.Cmd, e api.Exec) (wait func() error, err error) {
	size := func(w api.Window) *pty.Winsize {
		return &pty.Winsize{Cols: cmp.Or(w.Columns, 80), Rows: cmp.Or(w.Rows, 24)}
	}
	terminal, err := pty.StartWithSize(cmd, size(e.Window))
	if err != nil {
		return nil, err
	}
	go feed(terminal, e.Stdin, func() { _, _ = terminal.WriteString("\x04") })
	return func() error {
		defer terminal.Close()
		copied := make(chan struct{})
		go func() {
			defer close(copied)
			_, _ = io.Copy(e.Stdout, terminal) // ends with an error when the program closes the terminal
		}()
		for {
			select {
			case <-copied:
				return cmd.Wait()
			case w := <-e.Resized:
				_ = pty.Setsize(terminal, size(w)) // the terminal may have closed
			}
		}
	}, nil
}

// feed reads all input, also what the command does not take: the heartbeats of the client lie behind it.
func feed(w io.Writer, input io.Reader, finish func()) {
	input = cmp.Or[io.Reader](input, strings.NewReader(""))
	if _, err := io.Copy(w, input); err == nil { // a lost connection is not the end of the input
		finish()
	}
	_, _ = io.Copy(io.Discard, input)
}

// end ends the processes whose variable a callback accepts. They get two seconds after SIGHUP.
func end(accepts func(mark string) bool) {
	for round := range 21 {
		files, _ := filepath.Glob("/proc/[0-9]*/environ") // fails only for a bad pattern
		files = slices.DeleteFunc(files, func(file string) bool {
			text, _ := os.ReadFile(file) // the process may have ended
			_, mark, _ := strings.Cut("\x00"+string(text), "\x00"+variable)
			mark, _, _ = strings.Cut(mark, "\x00")
			return !accepts(mark)
		})
		if len(files) == 0 {
			return
		}
		for _, file := range files {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			if signal := map[int]syscall.Signal{0: syscall.SIGHUP, 20: syscall.SIGKILL}[round]; pid > 1 && pid != os.Getpid() {
				_ = syscall.Kill(pid, signal)
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
}
