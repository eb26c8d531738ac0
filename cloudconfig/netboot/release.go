//go:build linux

package netboot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/oschannel"
)

// The suffixes of the files of a version.
const (
	kernelFile  = ".vmlinuz"
	initrdFile  = ".initrd"
	cmdlineFile = ".cmdline"
	imageFile   = ".img.zst"
)

// maxArgs leaves room for our own parameters in the 2048 bytes that the kernel reads.
const maxArgs = 1800

// ipxeSyntax matches the text that iPXE would not pass on to the kernel.
var ipxeSyntax = regexp.MustCompile(`[^ -~]|\\|\$\{|(^| )(#|\|\||&&|;( |$))`)

func checkKernelArgs(args string) error {
	if bad := ipxeSyntax.FindString(args); bad != "" {
		return fmt.Errorf("iPXE cannot pass %q to the kernel", strings.Trim(bad, " "))
	}
	if strings.Count(args, `"`)%2 != 0 {
		return errors.New("a quote in the kernel parameters is not closed")
	}
	if len(args) > maxArgs {
		return fmt.Errorf("the kernel parameters are longer than %d bytes", maxArgs)
	}
	return nil
}

// selectChannel sets the defaults of Server and Channel from update.conf.
func (s *Server) selectChannel() error {
	server, group, err := oschannel.Configured(s.cfg.Root)
	if err != nil {
		return err
	}
	server, s.cfg.Channel = cmp.Or(s.cfg.Server, server), cmp.Or(s.cfg.Channel, group)
	if server == "" || server == "disabled" {
		return errors.New("no server: name the URL or the folder that has the channels")
	}
	if err := oschannel.CheckChannel(s.cfg.Channel); err != nil {
		return err
	}
	s.channel = oschannel.Channel{URL: strings.TrimRight(server, "/") + "/" + s.cfg.Channel, Keyring: s.cfg.Keyring}
	if u, err := url.Parse(server); err == nil && !s.channel.IsFolder() {
		if ip, _ := netip.ParseAddr(u.Hostname()); !ip.IsLoopback() && u.Hostname() != "localhost" {
			s.updateServer = u.String()
		}
	}
	return nil
}

// selectVersion reads the channel, and returns the version to install with its kernel parameters.
func (s *Server) selectVersion(ctx context.Context) (version, args string, err error) {
	list, err := s.channel.List(ctx)
	if err != nil {
		return "", "", err
	}
	version = s.cfg.Version
	if version == "" && list[oschannel.Name(s.running, initrdFile)] != "" {
		version = s.running
	}
	if version = cmp.Or(version, list.Newest(initrdFile)); version == "" {
		return "", "", fmt.Errorf("the channel %s has no version for network boot", s.cfg.Channel)
	}
	for _, suffix := range []string{kernelFile, initrdFile, cmdlineFile, imageFile} {
		if name := oschannel.Name(version, suffix); list[name] == "" {
			return "", "", fmt.Errorf("the channel %s lacks %s", s.cfg.Channel, name)
		}
	}
	name := oschannel.Name(version, cmdlineFile)
	var text shortText
	if err := s.channel.Fetch(ctx, list, name, &text, nil); err != nil {
		return "", "", fmt.Errorf("kernel parameters of %s: %w", version, err)
	}
	args = strings.TrimSpace(strings.TrimSpace(string(text)) + " " + s.cfg.KernelArgs)
	if err := checkKernelArgs(args); err != nil {
		return "", "", fmt.Errorf("%s: %w", name, err)
	}
	return version, args, nil
}

// shortText is a writer for at most maxArgs bytes.
type shortText []byte

func (t *shortText) Write(p []byte) (int, error) {
	if len(*t)+len(p) > maxArgs {
		return 0, fmt.Errorf("longer than %d bytes", maxArgs)
	}
	*t = append(*t, p...)
	return len(p), nil
}

// serveRelease passes on a file of the channel, so the machines need no route to it.
func (s *Server) serveRelease(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("file")
	signed, err := s.channel.Signed(r.Context())
	switch {
	case err != nil:
	case name == oschannel.ListFile:
		s.send(w, r, signed.Text)
	case name == oschannel.SignatureFile:
		s.send(w, r, signed.Signature)
	case signed.List[name] == "":
		http.NotFound(w, r)
	default:
		out := &delayedWriter{w: w}
		err = s.channel.Fetch(r.Context(), signed.List, name, out, func(_, total int64) { out.size = total })
		if err == nil {
			err = out.flush()
		}
		if err != nil && out.started {
			s.log.Error("download failed", "file", name, "client", r.RemoteAddr, "err", err)
			panic(http.ErrAbortHandler) // the client must see that the file is incomplete
		}
	}
	if err != nil {
		s.log.Error("download failed", "file", name, "client", r.RemoteAddr, "err", err)
		http.Error(w, "cannot read the channel: see the log of the server", http.StatusBadGateway)
	}
}

// delayedWriter keeps the latest write back. So a client gets the end of a file only after its hash is verified.
type delayedWriter struct {
	w       http.ResponseWriter
	size    int64 // not positive if unknown
	pending []byte
	started bool
}

func (d *delayedWriter) Write(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	if err := d.flush(); err != nil {
		return 0, err
	}
	d.pending = append(d.pending[:0], p...)
	return len(p), nil
}

func (d *delayedWriter) flush() error {
	if len(d.pending) == 0 {
		return nil
	}
	if !d.started && d.size > 0 { // without the size, iPXE copies its buffer each time that it grows
		d.w.Header().Set("Content-Length", strconv.FormatInt(d.size, 10))
	}
	d.started = true
	return write(d.w, d.pending)
}

// write gives up on a client that reads nothing for a minute.
func write(w http.ResponseWriter, data []byte) error {
	err := http.NewResponseController(w).SetWriteDeadline(time.Now().Add(time.Minute))
	if err == nil || errors.Is(err, http.ErrNotSupported) {
		_, err = w.Write(data)
	}
	return err
}
