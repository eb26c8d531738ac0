// Package oschannel reads the channels in which the releases of the operating system are published.
//
// A channel is a flat folder. The file SHA256SUMS lists the files of all its versions, and SHA256SUMS.gpg
// is the owner's detached signature of that list.
package oschannel

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/host/command"
)

// The names of the list and of its signature.
const (
	ListFile      = "SHA256SUMS"
	SignatureFile = "SHA256SUMS.gpg"
)

const (
	maxList     = 1 << 20
	maxFile     = 8 << 30
	listTimeout = 2 * time.Minute
	idleTimeout = time.Minute
	// publishTime is the time that a publisher gets between replacing the list and replacing the signature.
	publishTime = 500 * time.Millisecond
)

var errMismatch = errors.New("the signature does not match the list")

// Channel is a folder of releases.
type Channel struct {
	// URL is an HTTP or HTTPS URL, or the path of a folder.
	URL string
	// Keyring is a file of trusted public keys, binary or armored. Default: the keyring of the image.
	Keyring string
	// Client makes the requests. Default: http.DefaultClient.
	Client *http.Client
}

// List reads the list of files, and verifies its signature with gpgv.
func (c Channel) List(ctx context.Context) (List, error) {
	s, err := c.Signed(ctx)
	return s.List, err
}

// Signed is a verified list, with all that another machine needs to verify it again.
type Signed struct {
	List                  List
	Text, Signature, Keys []byte
}

// Signed is like List, and also returns the files that it has read.
func (c Channel) Signed(ctx context.Context) (Signed, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	s, err := c.readSigned(ctx)
	if errors.Is(err, errMismatch) {
		select {
		case <-ctx.Done():
		case <-time.After(publishTime):
			return c.readSigned(ctx)
		}
	}
	return s, err
}

func (c Channel) readSigned(ctx context.Context) (Signed, error) {
	keys, err := c.keys()
	if err != nil {
		return Signed{}, err
	}
	var text, signature bytes.Buffer
	if err := c.copy(ctx, &text, ListFile, maxList, nil); err != nil {
		return Signed{}, err
	}
	if err := c.copy(ctx, &signature, SignatureFile, maxList, nil); err != nil {
		return Signed{}, err
	}
	s := Signed{Text: text.Bytes(), Signature: signature.Bytes(), Keys: keys}
	if err := s.verify(ctx); err != nil {
		return Signed{}, fmt.Errorf("%s: %w", c.show(SignatureFile), err)
	}
	if s.List, err = parseList(text.String()); err != nil {
		return Signed{}, fmt.Errorf("%s:%w", c.show(ListFile), err)
	}
	return s, nil
}

// Fetch copies a file to w, and compares its hash with the list. After an error, the caller must discard the copy.
// The function progress may be nil. Its total is negative if the size is unknown.
func (c Channel) Fetch(ctx context.Context, list List, name string, w io.Writer, progress func(done, total int64)) error {
	if list[name] == "" {
		return fmt.Errorf("%s does not list %s", c.show(ListFile), name)
	}
	hash := sha256.New()
	if err := c.copy(ctx, io.MultiWriter(w, hash), name, maxFile, progress); err != nil {
		return err
	}
	if hex.EncodeToString(hash.Sum(nil)) != list[name] {
		return fmt.Errorf("%s: the SHA-256 differs from the signed list", c.show(name))
	}
	return nil
}

// IsFolder reports whether the channel is a folder of this machine.
func (c Channel) IsFolder() bool {
	return strings.HasPrefix(c.URL, "file://") || !strings.Contains(c.URL, "://")
}

func (c Channel) locate(name string) string {
	return strings.TrimRight(strings.TrimPrefix(c.URL, "file://"), "/") + "/" + name
}

// show returns the location of a file without a password.
func (c Channel) show(name string) string {
	if u, err := url.Parse(c.locate(name)); err == nil && u.User != nil {
		return u.Redacted()
	}
	return c.locate(name)
}

func (c Channel) copy(ctx context.Context, w io.Writer, name string, limit int64, progress func(done, total int64)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(idleTimeout, func() { cancel(fmt.Errorf("timeout: no data for %v", idleTimeout)) })
	defer idle.Stop()
	failed := func(err error) error {
		return fmt.Errorf("cannot read %s: %w", c.show(name), cmp.Or(context.Cause(ctx), errors.Unwrap(err), err))
	}
	r, total, err := c.open(ctx, name)
	if err != nil {
		return failed(err)
	}
	defer r.Close()
	buf := make([]byte, 256<<10)
	for done := int64(0); err != io.EOF; idle.Reset(idleTimeout) {
		var n int
		if n, err = r.Read(buf); ctx.Err() != nil || err != nil && err != io.EOF {
			return failed(err)
		}
		if done += int64(n); done > limit {
			return failed(fmt.Errorf("it is larger than %d MiB", limit>>20))
		}
		if _, err := w.Write(buf[:n]); err != nil {
			return err
		}
		if progress != nil {
			progress(done, total)
		}
	}
	return nil
}

func (c Channel) open(ctx context.Context, name string) (r io.ReadCloser, size int64, err error) {
	if c.IsFolder() {
		info, err := os.Stat(c.locate(name))
		if err != nil {
			return nil, 0, err
		}
		f, err := os.Open(c.locate(name))
		return f, info.Size(), err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.locate(name), nil)
	if err != nil {
		return nil, 0, err
	}
	resp, err := cmp.Or(c.Client, http.DefaultClient).Do(req)
	if err != nil {
		return nil, 0, err
	}
	if resp.StatusCode != http.StatusOK {
		_ = resp.Body.Close()
		return nil, 0, errors.New(resp.Status)
	}
	return resp.Body, resp.ContentLength, nil
}

// armoredKey matches the base64 lines of a key, between the headers and the checksum (RFC 4880, section 6.2).
var armoredKey = lazy.Regexp(`-----BEGIN PGP PUBLIC KEY BLOCK-----\s+(?:.*: .*\s+)*((?:[A-Za-z0-9+/]+=*\s+)+)`)

// keys returns the trusted keys in binary form, the only form that gpgv reads.
func (c Channel) keys() ([]byte, error) {
	if c.Keyring == "" && !IsImage("/") { // other systems have the keys of distributions at the same path
		return nil, errors.New("no trusted key: name the file with the public key that signs the releases")
	}
	data, err := os.ReadFile(cmp.Or(c.Keyring, "/etc/systemd/import-pubring.gpg"))
	if c.Keyring == "" && os.IsNotExist(err) {
		data, err = os.ReadFile("/usr/lib/systemd/import-pubring.gpg")
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the trusted keys: %w", err)
	}
	var keys []byte
	for _, m := range armoredKey().FindAllSubmatch(data, -1) {
		if keys, err = base64.StdEncoding.AppendDecode(keys, bytes.Join(bytes.Fields(m[1]), nil)); err != nil {
			return nil, fmt.Errorf("%s: invalid key: %w", c.Keyring, err)
		}
	}
	if keys == nil {
		return data, nil
	}
	return keys, nil
}

func (s Signed) verify(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "strake-gpgv-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	keys, signature := filepath.Join(dir, "keys.gpg"), filepath.Join(dir, SignatureFile)
	if err := errors.Join(os.WriteFile(keys, s.Keys, 0o600), os.WriteFile(signature, s.Signature, 0o600)); err != nil {
		return err
	}
	out, err := command.Pipe(ctx, listTimeout, string(s.Text), "gpgv", "--homedir", dir, "--status-fd", "1", "--keyring", keys, signature, "-")
	says := func(status string) bool { return strings.Contains("\n"+string(out), "\n[GNUPG:] "+status+" ") }
	switch {
	case err == nil && says("GOODSIG"):
		return nil
	case err == nil:
		return errors.New("the key of the signature has expired or is revoked")
	case errors.Is(err, exec.ErrNotFound):
		return errors.New("cannot verify the signature: install the package gpgv")
	case says("BADSIG"):
		return errMismatch
	case says("NO_PUBKEY"):
		return errors.New("the signature is from an unknown key")
	case says("NODATA"):
		return errors.New("the file is not a signature")
	}
	return fmt.Errorf("cannot verify the signature: %w", err)
}
