//go:build unix

package alert

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/net/sockets"
)

// callTimeout limits one request or one run of the command.
const callTimeout = 15 * time.Second

// Receiver is a webhook, a command, or both.
type Receiver struct {
	URL, Command string
	// Machine is the name of the sender.
	Machine string
}

// Send delivers a message. Its error does not contain the URL, which is often a secret.
func (r Receiver) Send(ctx context.Context, m Message) error {
	m.Machine = r.Machine
	body, _ := json.Marshal(m) // cannot fail
	deliver := func(target string, call func(context.Context) error) error {
		if target == "" {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		err := call(ctx)
		if err != nil && ctx.Err() != nil {
			err = fmt.Errorf("timeout: %w", err)
		}
		return err
	}
	urlErr := make(chan error, 1) // a webhook that hangs must not delay the command
	go func() {
		urlErr <- deliver(r.URL, func(ctx context.Context) error { return r.post(ctx, m) })
	}()
	commandErr := deliver(r.Command, func(ctx context.Context) error { return r.execute(ctx, m, body) })
	return errors.Join(<-urlErr, commandErr)
}

// split returns the webhook and the command apart. Their names are the same on all machines, and reveal no secret.
func (r Receiver) split() map[string]Receiver {
	name := func(kind, target string) string { return fmt.Sprintf("%s-%.4x", kind, sha256.Sum256([]byte(target))) }
	all := map[string]Receiver{}
	if r.URL != "" {
		all[name("webhook", r.URL)] = Receiver{URL: r.URL, Machine: r.Machine}
	}
	if r.Command != "" {
		all[name("command", r.Command)] = Receiver{Command: r.Command, Machine: r.Machine}
	}
	return all
}

func (r Receiver) post(ctx context.Context, m Message) error {
	errInvalid := errors.New("the URL of the webhook is invalid")
	target, err := url.Parse(r.URL)
	if err != nil {
		return errInvalid
	}
	p := payloadFor(target, m)
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, r.URL, bytes.NewReader(p.body))
	if err != nil {
		return errInvalid
	}
	request.Header = p.header
	client := http.Client{
		Transport:     &http.Transport{Proxy: http.ProxyFromEnvironment, DialContext: new(sockets.Dialer).DialContext, ForceAttemptHTTP2: true, DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }, // it would drop the body
	}
	response, err := client.Do(request)
	if err != nil {
		if e, ok := errors.AsType[*url.Error](err); ok {
			err = e.Err
		}
		return fmt.Errorf("webhook failed: %w", err)
	}
	defer response.Body.Close()
	if response.StatusCode >= 300 {
		return errors.New(strings.TrimSuffix(fmt.Sprintf("webhook failed: status %d: %s", response.StatusCode, reasonIn(response, target)), ": "))
	}
	return nil
}

// secretPart matches each part of a URL that is long enough to be its secret.
var secretPart = regexp.MustCompile(`[\w.~%+-]{6,}`)

// reasonIn returns the text of a refusal in one line. A server may quote the URL.
func reasonIn(response *http.Response, target *url.URL) string {
	if strings.HasPrefix(response.Header.Get("Content-Type"), "text/html") {
		return ""
	}
	answer, _ := io.ReadAll(io.LimitReader(response.Body, 4096)) // a part of the reason is enough
	text := string(answer)
	query, _ := url.QueryUnescape(target.RawQuery) // the raw one follows
	for _, part := range secretPart.FindAllString(strings.Join([]string{target.User.String(), target.RequestURI(), target.Path, query}, " "), -1) {
		text = strings.ReplaceAll(text, part, "...")
	}
	return strings.ToValidUTF8(firstLine(strings.Join(strings.Fields(text), " ")), "")
}

func (r Receiver) execute(ctx context.Context, m Message, body []byte) error {
	var stderr head
	cmd := command.New(ctx, "/bin/sh", "-c", r.Command)
	cmd.Env = append(os.Environ(), "STRAKE_ALERT_STATUS="+m.Status, "STRAKE_ALERT_TEXT="+m.Text, "STRAKE_ALERT_MACHINE="+m.Machine, "STRAKE_ALERT_CODES="+m.codes())
	cmd.Stdin, cmd.Stderr, cmd.WaitDelay = bytes.NewReader(append(body, '\n')), &stderr, time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // with the children of the shell
	if err := cmd.Run(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {              // a mail program may go on in the background
		return errors.New(strings.TrimSuffix(fmt.Sprintf("command failed: %v: %s", err, firstLine(string(stderr))), ": "))
	}
	return nil
}

// head keeps the start of an output.
type head []byte

func (h *head) Write(p []byte) (int, error) {
	*h = append(*h, p[:min(len(p), maxLine-len(*h))]...)
	return len(p), nil
}
