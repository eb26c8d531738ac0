// Package datasource fetches the user-data and meta-data of a machine from the
// platform that it runs on.
//
//	client := datasource.NewClient(datasource.Config{})
//	source, err := datasource.Select(ctx,
//		datasource.ConfigDrive(dir),          // such as /media/configdrive
//		datasource.DigitalOcean(client, url), // "" for the default
//	)
//	data, err := source.UserData(ctx)
//	meta, err := source.Metadata(ctx)
//	user, err := cloudconfig.Read(data, meta.Addresses)
//	config := cloudconfig.Merge(user.Config, meta.Config())
//
// User-data is the configuration that the owner of the machine wrote. Meta-data is
// what the platform knows about the machine: host name, addresses, SSH keys and
// network interfaces.
//
// There is one [Source] for each platform. [Select] returns the first one that is
// available. All functions and sources are safe for concurrent use.
//
// Most sources return the user-data as it is stored, and package cloudconfig decompresses and
// decodes it. Only the sources for CloudSigma and VMware decode it, because these platforms store
// the encoding in a separate field.
//
// # Limits
//
// The limits are 16 MiB for user-data, 1 MiB for a document of meta-data, and 1000 entries for a
// list. Larger data is an error. An HTTP request times out after 10 seconds. For an invalid
// address, the error contains the name of the field. A symbolic link on a config drive cannot lead
// out of the drive.
package datasource

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cloudconfig/network"
	"github.com/strakeproject/strake/internal/wait"
)

// Source is a place where a platform stores user-data and meta-data.
type Source interface {
	// Type returns the name of the source for log lines, such as "ec2-metadata-service".
	Type() string
	// Available returns nil if the source is available. It does not retry. The error wraps
	// [ErrPermanent] if a retry cannot succeed.
	Available(ctx context.Context) error
	// UserData returns the user-data. It is empty if the machine has no user-data.
	UserData(ctx context.Context) ([]byte, error)
	// Metadata returns the host name, addresses, SSH keys and network configuration of the
	// machine. If there is an error, the result can be nil or incomplete.
	Metadata(ctx context.Context) (*Metadata, error)
}

// ErrPermanent means that a source will never become available on this machine, for example
// because the hardware belongs to another platform. Errors of Source.Available wrap it.
var ErrPermanent = errors.New("not on this machine")

// Metadata is what a platform knows about a machine. Every field may be empty.
type Metadata struct {
	Hostname  string
	Addresses cloudconfig.Addresses
	// SSHKeys are public keys for the default user.
	SSHKeys []string
	Network Network
}

// Network is the platform's configuration of the network interfaces.
// [network.Convert] turns it into units for systemd-networkd.
type Network struct {
	Format network.Format // empty if there is no configuration
	Data   []byte
}

// Config returns the host name and the SSH keys as a cloud-config. Pass it to [cloudconfig.Merge]
// after the user's own config, which takes precedence.
func (m *Metadata) Config() *cloudconfig.Config {
	return &cloudconfig.Config{Hostname: m.Hostname, SSHAuthorizedKeys: m.SSHKeys}
}

// The size limits of documents.
const (
	maxUserData = 16 << 20
	maxMetadata = 1 << 20
)

var errTooLarge = errors.New("document is too large")

// permanent returns an error that wraps ErrPermanent.
func permanent(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrPermanent, fmt.Errorf(format, args...))
}

// readLimited reads all data from r. It returns an error if there are more than limit bytes.
func readLimited(r io.Reader, limit int64) ([]byte, error) {
	var b bytes.Buffer
	if _, err := b.ReadFrom(io.LimitReader(r, limit+1)); err != nil {
		return nil, err
	}
	if int64(b.Len()) > limit {
		return nil, fmt.Errorf("%w: more than %d bytes", errTooLarge, limit)
	}
	return b.Bytes(), nil
}

// readFile reads a file of up to limit bytes.
func readFile(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readOpen(f, path, limit)
}

func readOpen(f fs.File, path string, limit int64) ([]byte, error) {
	data, err := readLimited(f, limit)
	if err != nil {
		if _, ok := errors.AsType[*fs.PathError](err); ok {
			return nil, err
		}
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return data, nil
}

// readBelow reads a file below dir. It returns nil if the file does not exist, and an error if a
// symbolic link leads out of dir.
func readBelow(dir, name string, limit int64) ([]byte, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	f, err := root.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readOpen(f, name, limit)
}

// parseAddr parses the address in a field of the meta-data. If the text is empty, it returns the
// zero Addr and no error.
func parseAddr(field, text string) (netip.Addr, error) {
	text = strings.TrimSpace(text)
	if text == "" {
		return netip.Addr{}, nil
	}
	addr, err := netip.ParseAddr(text)
	if err != nil {
		return netip.Addr{}, fmt.Errorf("%s: %w", field, err)
	}
	// Reject a zone, as in fe80::1%eth0: it is valid only on one machine, and can contain any
	// text.
	if addr.Zone() != "" {
		return netip.Addr{}, fmt.Errorf("%s: %q is an address of one link", field, text)
	}
	return addr.Unmap(), nil
}

// addressSetter is setPublic or setPrivate.
type addressSetter func(a *cloudconfig.Addresses, addr netip.Addr)

// setPublic stores addr as the public IPv4 or IPv6 address. It ignores the zero Addr.
func setPublic(a *cloudconfig.Addresses, addr netip.Addr) {
	switch {
	case addr.Is4():
		a.PublicIPv4 = addr
	case addr.Is6():
		a.PublicIPv6 = addr
	}
}

// setPrivate stores addr as the private IPv4 or IPv6 address. It ignores the zero Addr.
func setPrivate(a *cloudconfig.Addresses, addr netip.Addr) {
	switch {
	case addr.Is4():
		a.PrivateIPv4 = addr
	case addr.Is6():
		a.PrivateIPv6 = addr
	}
}

// appendKey appends an SSH key unless it is blank.
func appendKey(keys []string, key string) []string {
	if key = strings.TrimSpace(key); key != "" {
		keys = append(keys, key)
	}
	return keys
}

const (
	selectTimeout = 5 * time.Minute
	selectGrace   = 2 * time.Second
	firstPoll     = 100 * time.Millisecond
	slowestPoll   = 30 * time.Second
)

// ErrNone means that no source became available in time. The error of Select wraps it.
var ErrNone = errors.New("no datasource available")

// errNoAnswer marks a source that has not answered yet.
var errNoAnswer = errors.New("no answer")

// Select waits until a source is available and returns it. If several sources are available, it
// returns the first of them in the list. It returns an error after 5 minutes, or at the deadline
// of ctx if there is one.
//
//  1. Select polls all sources in parallel. The delay between two polls of a source
//     doubles, from 100 ms to 30 s.
//  2. When a source becomes available, Select waits up to 2 seconds for the first answers of
//     the earlier sources in the list. Then it returns the first available source.
//  3. If all sources fail with [ErrPermanent], Select returns an error immediately.
//
// The error contains the latest error of each source and wraps [ErrNone]. If ctx is canceled, the
// error wraps the cause of the cancellation instead.
func Select(ctx context.Context, sources ...Source) (Source, error) {
	start := time.Now()
	if _, limited := ctx.Deadline(); !limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, selectTimeout)
		defer cancel()
	}
	polling, stop := context.WithCancel(ctx)
	answers := make(chan answer)
	var pollers sync.WaitGroup
	defer pollers.Wait()
	defer stop()
	for i, source := range sources {
		pollers.Go(func() { poll(polling, source, i, answers) })
	}

	last := make([]error, len(sources)) // latest answer of each source, nil if it is available
	for i := range last {
		last[i] = errNoAnswer
	}
	var grace <-chan time.Time // starts when the first source is available
	for mayCome(last) {
		waitForAll := true
		select {
		case a := <-answers:
			last[a.index] = a.err
			if a.err == nil && grace == nil {
				grace = time.After(selectGrace)
			}
		case <-grace:
			waitForAll = false
		case <-ctx.Done():
			waitForAll = false
		}
		if i := firstAvailable(last, waitForAll); i >= 0 {
			return sources[i], nil
		}
		if ctx.Err() == nil {
			continue
		}
		if cause := context.Cause(ctx); !errors.Is(cause, context.DeadlineExceeded) {
			return nil, fmt.Errorf("datasource: select: %w", cause)
		}
		elapsed := time.Since(start).Round(100 * time.Millisecond)
		return nil, fmt.Errorf("%w within %v: %w", ErrNone, elapsed, reasons(sources, last))
	}
	return nil, fmt.Errorf("%w: %w", ErrNone, reasons(sources, last))
}

// answer is one result of Source.Available.
type answer struct {
	index int // of the source
	err   error
}

// poll calls Source.Available until the source is available, or until it fails with ErrPermanent.
func poll(ctx context.Context, source Source, index int, answers chan<- answer) {
	wait := backoff{first: firstPoll, longest: slowestPoll}
	for {
		err := source.Available(ctx)
		select {
		case answers <- answer{index, err}:
		case <-ctx.Done():
			return
		}
		if err == nil || errors.Is(err, ErrPermanent) || wait.sleep(ctx) != nil {
			return
		}
	}
}

// mayCome reports whether any source is available or can become available.
func mayCome(last []error) bool {
	return slices.ContainsFunc(last, func(err error) bool { return !errors.Is(err, ErrPermanent) })
}

// firstAvailable returns the index of the first available source, or -1. If waitForAll is true,
// it also returns -1 if an earlier source has not answered yet.
func firstAvailable(last []error, waitForAll bool) int {
	for i, err := range last {
		if err == nil {
			return i
		}
		if waitForAll && err == errNoAnswer {
			return -1
		}
	}
	return -1
}

// reasons joins the latest error of each source.
func reasons(sources []Source, last []error) error {
	var errs errorList
	for i, source := range sources {
		errs = append(errs, fmt.Errorf("%s: %w", source.Type(), last[i]))
	}
	return errs
}

// errorList prints several errors on one line, unlike errors.Join.
type errorList []error

func (l errorList) Error() string {
	if len(l) == 0 {
		return "none is given"
	}
	text := l[0].Error()
	for _, err := range l[1:] {
		text += "; " + err.Error()
	}
	return text
}

func (l errorList) Unwrap() []error { return l }

// backoff is a delay that doubles with each call of sleep.
type backoff struct {
	first, longest time.Duration
	next           time.Duration
}

// sleep waits for the current delay. It returns an error if ctx ends first.
func (b *backoff) sleep(ctx context.Context) error {
	b.next = min(max(b.first, 2*b.next), b.longest)
	return wait.Sleep(ctx, b.next)
}
