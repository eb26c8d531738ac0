package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/unit"
)

// Exec is a command for a unit, with its streams.
type Exec struct {
	unit.Command
	// Stdin may be nil. A call can return while a read of it still waits.
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	// Window is the size of the terminal, and Resized has its later sizes.
	Window  Window
	Resized <-chan Window
}

// Window is the size of a terminal in characters.
type Window struct {
	Columns uint16 `json:"columns"`
	Rows    uint16 `json:"rows"`
}

// Executor runs commands in the units of all machines. A [Client] is one.
type Executor interface {
	// Exec returns the exit status of the command. The end of ctx ends the command. Without a machine, a
	// Client takes the one of the unit.
	Exec(ctx context.Context, machineID, unit string, e Exec) (status int, err error)
}

// execFrame is a line in the body of the request or of the response, which both stream at the same time. The
// request begins with Command, and the response ends with Status or Error. An empty frame is a heartbeat.
type execFrame struct {
	Command *unit.Command `json:"command,omitempty"`
	Window  *Window       `json:"window,omitempty"`
	Stdin   []byte        `json:"stdin,omitempty"`
	EOF     bool          `json:"eof,omitempty"`

	Stdout []byte `json:"stdout,omitempty"`
	Stderr []byte `json:"stderr,omitempty"`
	Status *int   `json:"status,omitempty"`
	Error  string `json:"error,omitempty"`
}

const (
	execHeartbeat = 5 * time.Second
	execSilence   = 20 * time.Second // after it, the connection counts as lost
)

// frameWriter sends frames from several goroutines.
type frameWriter struct {
	mu    sync.Mutex
	w     io.Writer
	flush func() error
}

func (f *frameWriter) send(frame execFrame) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := json.NewEncoder(f.w).Encode(frame); err != nil {
		return err
	}
	return f.flush()
}

// keepAlive sends heartbeats and new sizes until ctx ends, or a write fails.
func (f *frameWriter) keepAlive(ctx context.Context, resized <-chan Window) (err error) {
	for err == nil {
		select {
		case <-ctx.Done():
			return nil
		case window := <-resized:
			err = f.send(execFrame{Window: &window})
		case <-time.After(execHeartbeat):
			err = f.send(execFrame{})
		}
	}
	return err
}

// sendInput returns the error of a read. It then sends no EOF, so that the command does not take a part for the whole.
func (f *frameWriter) sendInput(stdin io.Reader) error {
	for b := make([]byte, 32<<10); stdin != nil; {
		n, err := stdin.Read(b)
		if n > 0 && f.send(execFrame{Stdin: b[:n]}) != nil {
			return nil // the response tells why
		}
		if errors.Is(err, io.EOF) || errors.Is(err, syscall.EBADF) { // nohup opens the input only for writing
			break
		} else if err != nil {
			return err
		}
	}
	_ = f.send(execFrame{EOF: true})
	return nil
}

type writerFunc func([]byte) error

func (f writerFunc) Write(p []byte) (int, error) { return len(p), f(p) }

// duplexBody is a body that request sends while it reads the response.
type duplexBody struct{ io.ReadCloser }

// Exec implements [Executor]. ClientConfig.Timeout does not apply.
func (c *Client) Exec(ctx context.Context, machineID, name string, e Exec) (status int, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	body, pipe := io.Pipe()
	defer pipe.Close()
	out := &frameWriter{w: pipe, flush: func() error { return nil }}
	go func() { // the response tells of each failure
		if out.send(execFrame{Command: &e.Command, Window: &e.Window}) == nil {
			_ = out.keepAlive(ctx, e.Resized)
		}
	}()
	silence := time.AfterFunc(execSilence, func() { cancel(errors.New("the server is silent")) })
	defer silence.Stop()
	resp, err := c.request(ctx, http.MethodPost, unitPath(name)+"/exec", url.Values{"machineID": {machineID}}, duplexBody{body})
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	go func() { // a refused command takes no input
		if err := out.sendInput(e.Stdin); err != nil {
			cancel(fmt.Errorf("the input has failed: %w", err))
			pipe.CloseWithError(err)
		}
	}()
	for frames := json.NewDecoder(resp.Body); ; {
		var frame execFrame
		silence.Reset(execSilence)
		if err := frames.Decode(&frame); err != nil {
			return 0, fmt.Errorf("the connection is lost, which ends the command: %w", cmp.Or(context.Cause(ctx), err))
		}
		silence.Stop() // the output may wait for its reader
		switch {
		case frame.Error != "":
			return 0, &Error{Code: http.StatusConflict, Message: frame.Error}
		case frame.Status != nil:
			return *frame.Status, nil
		case frame.Stdout != nil:
			_, err = cmp.Or(e.Stdout, io.Discard).Write(frame.Stdout)
		case frame.Stderr != nil:
			_, err = cmp.Or(e.Stderr, io.Discard).Write(frame.Stderr)
		}
		if err != nil {
			return 0, err
		}
	}
}

func (s *Server) exec(w http.ResponseWriter, r *http.Request, name string) error {
	if s.cfg.Executor == nil {
		return failure(http.StatusNotImplemented, "this server cannot run commands")
	}
	control, frames := http.NewResponseController(w), json.NewDecoder(r.Body)
	_ = control.EnableFullDuplex() // HTTP/2 has no need
	var first execFrame
	if err := frames.Decode(&first); err != nil || first.Command == nil || len(first.Command.Args) == 0 && !first.Command.AsMain {
		return failure(http.StatusBadRequest, "the first line must have a command")
	}
	u, err := s.unit(r, name)
	if err != nil {
		return err
	}
	machine := cmp.Or(r.URL.Query().Get("machineID"), u.Machine)
	if machine == "" && u.Global() {
		return failureOf(http.StatusConflict, flagtext.Errorf("the unit is global: {name a machine|add --machine}"))
	} else if machine == "" {
		return failure(http.StatusConflict, "the unit is on no machine, see: fleetctl status --cluster")
	}
	if first.Command.AsMain && !u.Profile.Compose.OneOff {
		return failure(http.StatusBadRequest, "asMain needs a unit of fleetctl run")
	}
	program := "its own command"
	if len(first.Command.Args) > 0 {
		program = first.Command.Args[0]
	}
	if strings.ContainsAny(program, "= \t\n") { // like the arguments, it may have a password
		program = "a command"
	}
	// No command runs without its event, so the event cannot know the result.
	if err := s.tryRecord(r, name, fmt.Sprintf("asked to run %s in %s on %s", program, name, s.machineName(r, machine))); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(r.Context())
	out, resized := &frameWriter{w: w, flush: beginStream(w).Flush}, make(chan Window, 1)
	stdin, input := io.Pipe()
	var tasks sync.WaitGroup
	tasks.Go(func() {
		defer cancel()
		receiveInput(ctx, frames, control, input, resized)
	})
	tasks.Go(func() {
		defer cancel()
		_ = out.keepAlive(ctx, nil)
	})
	tasks.Go(func() { // frees the others. The last frame still gets a moment.
		<-ctx.Done()
		_ = errors.Join(stdin.Close(), control.SetReadDeadline(time.Now()), control.SetWriteDeadline(time.Now().Add(execHeartbeat)))
	})
	defer tasks.Wait()
	defer cancel()
	status, err := s.cfg.Executor.Exec(ctx, machine, name, Exec{
		Command: *first.Command, Stdin: stdin, Window: *cmp.Or(first.Window, &Window{}), Resized: resized,
		Stdout: writerFunc(func(p []byte) error { return out.send(execFrame{Stdout: p}) }),
		Stderr: writerFunc(func(p []byte) error { return out.send(execFrame{Stderr: p}) }),
	})
	last := execFrame{Status: &status}
	if relayed, ok := errors.AsType[*Error](err); ok && relayed.Message != "" {
		last = execFrame{Error: relayed.Message}
	} else if err != nil {
		last = execFrame{Error: flagtext.Of(cmp.Or(context.Cause(ctx), err))}
	}
	if errors.Join(stdin.Close(), out.send(last)) == nil {
		<-ctx.Done() // the client hangs up first. If a write of its input failed, it would lose the last frames.
	}
	return nil
}

// receiveInput returns when the client is lost, or ctx ends.
func receiveInput(ctx context.Context, frames *json.Decoder, control *http.ResponseController, stdin io.WriteCloser, resized chan Window) {
	for {
		var frame execFrame
		_ = control.SetReadDeadline(time.Now().Add(execSilence)) // without deadlines, TCP finds the loss
		if ctx.Err() != nil || frames.Decode(&frame) != nil {
			return
		}
		switch {
		case frame.Stdin != nil:
			_, _ = stdin.Write(frame.Stdin) // the command need not read it all
		case frame.EOF:
			_ = stdin.Close()
		case frame.Window != nil:
			select {
			case <-resized: // only the last size counts
			default:
			}
			resized <- *frame.Window
		}
	}
}
