package command_test

import (
	"errors"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/net/silence"
)

func TestTheKernelEndsAProgramAndItsChildrenBeforeTheUnits(t *testing.T) {
	if _, err := os.Stat("/usr/bin/choom"); err != nil {
		t.Skip("needs choom")
	}
	out, err := command.Output(t.Context(), time.Minute, "sh", "-c", "cat /proc/$$/oom_score_adj /proc/self/oom_score_adj; true")
	scores := strings.Fields(string(out))
	if err != nil || len(scores) != 2 {
		t.Fatalf("got %q, %v, want two scores", out, err)
	}
	for _, text := range scores {
		if score, _ := strconv.Atoi(text); score < 500 {
			t.Errorf("got the score %s, want at least 500", text)
		}
	}
}

func TestAProgramKeepsItsProcessAndItsArguments(t *testing.T) {
	cmd := command.New(t.Context(), "sh", "-c", `echo $$ "$@"`, "sh", "-n", "--", "a  b")
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	if want := strconv.Itoa(cmd.Process.Pid) + " -n -- a  b\n"; string(out) != want {
		t.Errorf("got %q, want %q", out, want)
	}
}

func TestSilenceEndsAProgramAndItsChildrenButNoSlowWork(t *testing.T) {
	stream := command.Stream{Silence: time.Second, Grace: time.Second}
	const slowCopy = "for i in $(seq 25); do head -c 100000 /dev/zero >/dev/null; sleep 0.1; done"
	if err := stream.Run(t.Context(), command.NoLimit, "sh", "-c", slowCopy); err != nil {
		t.Errorf("a slow copy: %v", err)
	}
	var child strings.Builder
	stream.Out = &child
	err := stream.Run(t.Context(), time.Minute, "sh", "-c", "sleep 600 & echo $!; wait")
	state, _ := os.ReadFile("/proc/" + strings.TrimSpace(child.String()) + "/stat") // it should be gone
	if !errors.Is(err, silence.ErrStalled) || strings.Contains(string(state), ") S ") {
		t.Errorf("got %v and the child %q, want a stall and no child", err, state)
	}
}
