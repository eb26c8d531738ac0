package main

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/atomicfile"
)

//go:embed strake.service
var serviceText []byte

const (
	serviceFile = "/etc/systemd/system/strake.service"
	// ownProgram is the file of this process, even if another file has taken its path.
	ownProgram = "/proc/self/exe"
)

type installCmd struct{}

func (installCmd) Run(ctx context.Context) error {
	if os.Geteuid() != 0 {
		return errNotRoot
	}
	return install(ctx)
}

// install copies the program, and creates the links and the configuration file unless they exist. If the
// machine is in a cluster, it also starts the service.
func install(ctx context.Context) error {
	path := filepath.Join(programDir(), "strake")
	if _, err := os.Stat("/usr/local/bin/strake"); err == nil { // systemd and the shell look there first
		path = "/usr/local/bin/strake"
	}
	if own, _ := os.Executable(); own != path {
		if err := copyOwnProgram(path); err != nil {
			return err
		}
	}
	warn := func(message string) { fmt.Println(message + ".") }
	if err := installLinks(path, warn); err != nil {
		return err
	}
	if _, err := os.Stat(configFile); err != nil {
		// Comment out the settings, so that a later version can change a default.
		text := regexp.MustCompile(`(?m)^( +|)([a-z-]+: )`).ReplaceAll(defaults, []byte("$1#$2"))
		if err := os.WriteFile(configFile, text, 0o644); err != nil {
			return err
		}
	}
	if _, err := os.Stat(stateDir); err != nil {
		return nil
	}
	if err := os.WriteFile(serviceFile, serviceText, 0o644); err != nil {
		return err
	}
	if err := installOldNames(ctx, warn); err != nil {
		return err
	}
	return systemctl(ctx, "enable", "--now", "strake.service")
}

func programDir() string {
	if unix.Access("/usr/bin", unix.W_OK) != nil {
		return "/usr/local/bin"
	}
	return "/usr/bin" // old unit files have paths such as /usr/bin/etcdctl
}

// installLinks links the names of the other programs to path, unless they exist.
func installLinks(path string, skipped func(message string)) error {
	for name := range programs() {
		link := filepath.Join(programDir(), name)
		if err := os.Symlink(path, link); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		if target, _ := filepath.EvalSymlinks(link); target != path {
			skipped(link + " is another program, and stays")
		}
	}
	return nil
}

func uninstallService(ctx context.Context) error {
	if _, err := os.Stat(serviceFile); err != nil {
		return nil
	}
	if err := systemctl(ctx, "disable", "--now", "strake.service"); err != nil {
		return err
	}
	if err := removeOldNames(ctx); err != nil {
		return err
	}
	return errors.Join(os.Remove(serviceFile), systemctl(ctx, "daemon-reload"))
}

func systemctl(ctx context.Context, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute) // a job may wait for other units
	defer cancel()
	return execute(ctx, append([]string{"systemctl"}, args...)...)
}

// program is the file of a running process.
type program struct{ path, hash string }

func runningProgram() (p program, err error) {
	if p.path, err = os.Executable(); err != nil {
		return p, err
	}
	file, err := os.Open(ownProgram)
	if err != nil {
		return p, err
	}
	defer file.Close()
	sum := sha256.New()
	_, err = io.Copy(sum, file)
	p.hash = fmt.Sprintf("%x", sum.Sum(nil))
	return p, err
}

func copyOwnProgram(path string) error {
	file, err := os.Open(ownProgram)
	if err != nil {
		return err
	}
	defer file.Close()
	return writeProgram(path, file)
}

func writeProgram(path string, content io.Reader) error {
	if err := atomicfile.Write(path, content, atomicfile.Options{Mode: 0o755, Sync: true}); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}
