//go:build linux

package install

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/strakeproject/strake/internal/config/settings"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/host/oschannel"
)

//go:embed strake.service
var serviceText []byte

// StateDir is the node.Config.Dir of strake.service. It exists while this machine is in a cluster.
const StateDir = "/var/lib/strake"

const (
	serviceFile = "/etc/systemd/system/strake.service"
	serviceLink = "/etc/systemd/system/multi-user.target.wants/strake.service"
	// ownProgram is the file of this process, even if another file has taken its path.
	ownProgram = "/proc/self/exe"
)

// Config describes the running program. The zero value is valid.
type Config struct {
	// Links are the other names of the program, such as etcdctl. Each becomes a link to it. Default: none.
	Links []string
	// Notify gets a message for each name that stays with another program or unit. Default: nothing.
	Notify func(message string)
}

func (c Config) notify(message string) {
	if c.Notify != nil {
		c.Notify(message)
	}
}

// Install copies the program, and creates the links and the configuration file unless they exist. If the
// machine is in a cluster, it also starts the service. A retry is safe.
func Install(ctx context.Context, cfg Config) error {
	path := programPath()
	if err := installProgram(path, cfg); err != nil {
		return err
	}
	if _, err := os.Stat(settings.File); err != nil {
		// Comment out the settings, so that a later version can change a default.
		text := regexp.MustCompile(`(?m)^( +|)([a-z-]+: )`).ReplaceAll([]byte(settings.Defaults), []byte("$1#$2"))
		if err := os.WriteFile(settings.File, text, settings.Mode); err != nil {
			return err
		}
	}
	if _, err := os.Stat(StateDir); err != nil {
		return nil
	}
	// "enable" reloads systemd. On a slow machine, the reload of each retry would use up the time of a start.
	start := []string{"start"}
	if text, _ := os.ReadFile(serviceFile); !bytes.Equal(text, serviceFor(path)) || !exists(serviceLink) {
		start = []string{"enable", "--now"}
		if err := os.WriteFile(serviceFile, serviceFor(path), 0o644); err != nil {
			return err
		}
	}
	if err := stopLocksmithd(ctx); err != nil {
		return err
	}
	if _, err := installUnits(ctx, path, cfg.notify); err != nil {
		return err
	}
	return systemctl(ctx, append(start, "strake.service")...)
}

// installProgram copies this program to path, and links the other names to it. The image has them all.
func installProgram(path string, cfg Config) error {
	if oschannel.IsImage("/") {
		if !isSameFile(ownProgram, path) {
			return errImage
		}
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if !isSameFile(ownProgram, path) {
		if err := copyOwnProgram(path); err != nil {
			return err
		}
	}
	if dir := filepath.Dir(path); dir == optDir && !slices.Contains(filepath.SplitList(os.Getenv("PATH")), dir) {
		cfg.notify("The programs are in " + dir + ": add it to your PATH")
	}
	return installLinks(path, cfg)
}

// stopLocksmithd stops the package's daemon, whose unit is about to be hidden. It would reboot without a drain.
func stopLocksmithd(ctx context.Context) error {
	const name oldName = "locksmithd.service"
	if exists(name.file()) || isAlias(name.alias()) || name.conflict() != "" || systemctl(ctx, "is-active", "--quiet", string(name)) != nil {
		return nil
	}
	return systemctl(ctx, "stop", string(name))
}

// installLinks links the names of the other programs to path, unless they exist.
func installLinks(path string, cfg Config) error {
	for _, name := range cfg.Links {
		link := filepath.Join(programDir(), name)
		if err := os.Symlink(path, link); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		if !isSameFile(link, path) {
			cfg.notify(link + " is another program, and stays")
		}
	}
	return nil
}

// Uninstall stops strake.service, and removes it with its old names. The program, the settings and StateDir stay.
func Uninstall(ctx context.Context) error {
	if _, err := os.Stat(serviceFile); err != nil {
		return nil
	}
	if err := systemctl(ctx, "disable", "--now", "strake.service"); err != nil {
		return err
	}
	if err := removeOldNames(ctx); err != nil {
		return err
	}
	return errors.Join(os.Remove(serviceFile), os.RemoveAll(hashFile), removeNeedrestartFile(), systemctl(ctx, "daemon-reload"))
}

func systemctl(ctx context.Context, args ...string) error {
	return command.Execute(ctx, append([]string{"systemctl"}, args...)...)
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
