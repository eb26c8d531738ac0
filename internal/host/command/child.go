package command

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"slices"
	"strconv"
)

const (
	// childScore is the oom_score_adj of a child. Units have 0, so the kernel ends a dump or a pull before a database.
	childScore = 500
	choom      = "/usr/bin/choom"
	scoreFile  = "/proc/self/oom_score_adj"
)

// New is like [exec.CommandContext], but the program does not inherit this process's protection from the OOM
// killer. All programs that a daemon starts must come from here.
//
// The program starts through choom, which keeps its process ID. A write after the start would miss its first
// children. On a system without choom, the program starts directly.
func New(ctx context.Context, argv ...string) *exec.Cmd {
	path, err := exec.LookPath(argv[0])
	if err != nil || !canRaiseScore() { // Start reports a missing program
		return exec.CommandContext(ctx, argv[0], argv[1:]...)
	}
	prefix := []string{"-n", strconv.Itoa(childScore), "--", path}
	return exec.CommandContext(ctx, choom, slices.Concat(prefix, argv[1:])...)
}

// Unprotect gives a running child the usual score of a service, if this process is protected from the OOM killer.
func Unprotect(pid int) {
	if score, ok := ownScore(); ok && score < 0 {
		_ = os.WriteFile("/proc/"+strconv.Itoa(pid)+"/oom_score_adj", []byte("0"), 0) // the child may have ended
	}
}

// canRaiseScore reports whether choom would succeed. A lower score would need a capability.
func canRaiseScore() bool {
	score, ok := ownScore()
	if !ok || score >= childScore {
		return false
	}
	_, err := exec.LookPath(choom)
	return err == nil
}

// ownScore returns false if the system has no scores, or does not let this process change its own.
func ownScore() (int, bool) {
	f, err := os.OpenFile(scoreFile, os.O_RDWR, 0)
	if err != nil {
		return 0, false
	}
	defer f.Close()
	var text [16]byte
	n, _ := f.Read(text[:]) // an empty text is no number
	score, err := strconv.Atoi(string(bytes.TrimSpace(text[:n])))
	return score, err == nil
}
