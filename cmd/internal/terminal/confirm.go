package terminal

import (
	"context"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"
)

// Confirm asks a user at a terminal. Without one, the answer is no.
func Confirm(ctx context.Context, in *os.File, out io.Writer) bool {
	if !term.IsTerminal(int(in.Fd())) {
		return false
	}
	fmt.Fprint(out, "Type yes to go on: ")
	yes := make(chan bool, 1)
	go func() {
		var answer string
		_, err := fmt.Fscanln(in, &answer)
		yes <- err == nil && answer == "yes"
	}()
	select {
	case <-ctx.Done():
		return false
	case ok := <-yes:
		return ok
	}
}
