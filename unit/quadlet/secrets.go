package quadlet

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// secretCopy is a file with the value of a secret, in a directory that only root can enter. Containers
// mount such copies: systemd's credentials belong to root and to one service, and Podman would store
// its own secrets on disk.
type secretCopy struct {
	Secret, Path string
	Mode         fs.FileMode
	UID, GID     int
	// Podman is the name of a secret of Podman that reads the file: for type=env, and in a user namespace.
	Podman string `json:",omitempty"`
}

// secretRewriter makes the Quadlet files of one unit refer to the copies.
type secretRewriter struct {
	dir    string
	values map[string][]byte
	copies []secretCopy
	err    error
}

func (r *Runner) secretsDir(name string) string {
	return filepath.Join(r.cfg.Dir, ".secrets-"+podmanhost.ShortName(name))
}

// credential returns the copy for a path such as %d/password. Other paths stay unchanged.
func (w *secretRewriter) credential(p podman.Part, source string) string {
	name, ok := strings.CutPrefix(path.Clean(p.Expand(source))+"/", p.Expand("%d/"))
	name = strings.TrimSuffix(name, "/")
	hasOthers := slices.ContainsFunc(p.Options, func(o podman.Option) bool {
		id, _, _ := strings.Cut(o.Value, ":")
		return o.Section == "Service" && strings.Contains(o.Name, "Credential") && w.values[id] == nil
	})
	if !ok || w.values[name] == nil && (name != "" || hasOthers || len(w.values) == 0) {
		return source
	}
	dir := filepath.Join(w.dir, "credentials")
	for secret := range w.values {
		if secret == name || name == "" {
			w.copies = append(w.copies, secretCopy{Secret: secret, Path: filepath.Join(dir, secret), Mode: 0o444})
		}
	}
	return escapeSpecifiers(filepath.Join(dir, name))
}

// rewrite returns the options of a container, with the copies in place of Secret=. A secret that the
// cluster lacks stays a secret of this machine's Podman.
func (w *secretRewriter) rewrite(p podman.Part, hasUserNS bool) (options []podman.Option) {
	values := podman.Words(p.All("Secret", "--secret")...)
	isOurs := func(value string) bool { return w.values[podman.Secret(p.Expand(value))["source"]] != nil }
	if podman.Section(p.Name) != "Container" || !slices.ContainsFunc(values, isOurs) {
		return p.Options
	}
	options = p.Without("Secret", "--secret")
	for _, value := range values {
		o := podman.Option{Section: "Container", Name: "Secret", Value: podman.Quote(value)}
		if isOurs(value) {
			o.Name, o.Value = w.add(p.Name, podman.Secret(p.Expand(value)), hasUserNS)
		}
		options = append(options, o)
	}
	return options
}

// add adds a copy, and returns the setting that brings it into the container.
func (w *secretRewriter) add(file string, settings map[string]string, hasUserNS bool) (key, value string) {
	c := secretCopy{Secret: settings["source"], Path: filepath.Join(w.dir, strconv.Itoa(len(w.copies))), Mode: 0o444}
	target, isEnv := cmp.Or(settings["target"], c.Secret), settings["type"] == "env"
	for name, text := range settings {
		var err error
		switch {
		case name == "uid":
			c.UID, err = strconv.Atoi(text)
		case name == "gid":
			c.GID, err = strconv.Atoi(text)
		case name == "mode":
			var bits uint64
			bits, err = strconv.ParseUint(text, 8, 9)
			c.Mode = fs.FileMode(bits)
		case name != "source" && name != "target" && (name != "type" || !isEnv && text != "mount"):
			err = strconv.ErrSyntax
		}
		if err != nil {
			w.err = fmt.Errorf("%s: Secret=%s: %s=%s is invalid", file, c.Secret, name, text)
		}
	}
	// Only Podman knows the IDs that the owner of the file has in a user namespace.
	isMapped := hasUserNS && (c.Mode&0o004 == 0 || c.UID+c.GID > 0)
	if isEnv || isMapped {
		c.Podman = "fleet-" + podmanhost.ShortName(c.Path)
	}
	switch w.copies = append(w.copies, c); {
	case isEnv:
		return "Secret", escapeSpecifiers(podman.Quote(c.Podman + ",type=env,target=" + target))
	case isMapped:
		return "Secret", escapeSpecifiers(podman.Quote(fmt.Sprintf("%s,target=%s,uid=%d,gid=%d,mode=0%o", c.Podman, target, c.UID, c.GID, c.Mode)))
	}
	if !path.IsAbs(target) {
		target = path.Join("/run/secrets", target)
	}
	return "Volume", escapeSpecifiers(c.Path + ":" + target + ":ro,z")
}

// writeSecrets gives the copies their current values.
func writeSecrets(copies []secretCopy, values map[string][]byte) (err error) {
	for _, c := range copies {
		if values[c.Secret] != nil {
			err = errors.Join(err, os.MkdirAll(filepath.Dir(c.Path), 0o755), replaceFile(c.Path, values[c.Secret], bundlefile.Mode{Bits: c.Mode, Owner: bundlefile.Owner{UID: c.UID, GID: c.GID}}))
		}
	}
	return err
}

// registerSecrets creates the secrets of Podman. With the driver "shell", Podman stores only a command.
func registerSecrets(ctx context.Context, copies []secretCopy) error {
	for _, c := range copies {
		if c.Podman == "" {
			continue
		}
		// Never use --replace: for a new name, Podman 5.4 then deletes another secret.
		if _, err := command.Output(ctx, podmanhost.Timeout, "podman", "secret", "exists", c.Podman); err == nil {
			continue
		}
		_, err := command.Pipe(ctx, podmanhost.Timeout, "unused", "podman", "secret", "create", "--driver=shell",
			"--driver-opts=store=true,list=true,delete=true,lookup=cat '"+c.Path+"'", c.Podman, "-")
		if err != nil {
			return fmt.Errorf("secret %s: %w", c.Secret, err)
		}
	}
	return nil
}

func (r *Runner) removeSecrets(ctx context.Context, name string, q *quadlet) {
	_ = os.RemoveAll(r.secretsDir(name)) // a reboot deletes what remains
	for _, c := range q.Secrets {
		if c.Podman != "" {
			_ = r.podman.do(ctx, "", func(ctx context.Context) error { // it has no value without its file
				_, err := command.Output(ctx, podmanhost.Timeout, "podman", "secret", "rm", c.Podman)
				return err
			})
		}
	}
}

// replaceFile replaces a file in one step.
func replaceFile(name string, text []byte, m bundlefile.Mode) error {
	return atomicfile.Write(name, bytes.NewReader(text), m.Options())
}

func escapeSpecifiers(text string) string { return strings.ReplaceAll(text, "%", "%%") }
