package oschannel

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/text/usertext"
)

const versionPattern = `[0-9]+(?:\.[0-9]+)*`

var (
	versionName = lazy.Regexp(`^` + versionPattern + `$`)
	channelName = lazy.Regexp(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)
)

// CheckVersion returns an error unless the version is numbers with dots.
func CheckVersion(version string) error {
	if !versionName().MatchString(version) {
		return fmt.Errorf("invalid version %q: use numbers with dots, such as 2026.12.25.1", version)
	}
	return nil
}

// CheckChannel returns an error unless the name is usable as one part of a URL or a path.
func CheckChannel(name string) error {
	if !channelName().MatchString(name) {
		return fmt.Errorf("invalid channel %q: use a name such as stable, beta or alpha", name)
	}
	return nil
}

// CheckServer returns an error unless systemd-sysupdate can download from a URL.
func CheckServer(server string) error {
	u, err := url.Parse(server)
	isOdd := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`\"'?#`, r) }
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.User != nil || strings.ContainsFunc(server, isOdd) {
		return errors.New("want the http or https URL of a folder, without a user or a query")
	}
	return nil
}

// Compare compares two versions number by number, and returns -1, 0 or 1. The empty version is the lowest.
func Compare(a, b string) int {
	if a == "" || b == "" {
		return cmp.Compare(a, b)
	}
	return slices.CompareFunc(strings.Split(a, "."), strings.Split(b, "."), func(x, y string) int {
		x, y = strings.TrimLeft(x, "0"), strings.TrimLeft(y, "0")
		return cmp.Or(cmp.Compare(len(x), len(y)), cmp.Compare(x, y))
	})
}

// IsImage reports whether the system below root is the image. An empty root means "/".
func IsImage(root string) bool {
	_, err := os.Stat(filepath.Join(root, "/usr/lib/strake-os"))
	return err == nil
}

// Running returns the version of the image below root, and the day of its build. The day is zero if it is unknown.
func Running(root string) (version string, built time.Time, err error) {
	path := filepath.Join(root, "/usr/lib/os-release")
	vars := map[string]string{}
	if err := readVariables(path, vars); err != nil {
		return "", time.Time{}, err
	}
	if vars["IMAGE_ID"] != "strake" {
		return "", time.Time{}, fmt.Errorf("%s: this system is not a Strake image", path)
	}
	if err := CheckVersion(vars["IMAGE_VERSION"]); err != nil {
		return "", time.Time{}, fmt.Errorf("%s: %w", path, err)
	}
	built, _ = time.Parse(time.DateOnly, vars["BUILD_ID"])
	return vars["IMAGE_VERSION"], built, nil
}

// InstallFile has GROUP as the installer has set it. So the channel stays if a cloud-config replaces update.conf.
const InstallFile = "etc/coreos/install.conf"

// Configured returns SERVER and GROUP from InstallFile and the two files update.conf below root. The default group
// is stable. There is no default server.
func Configured(root string) (server, group string, err error) {
	vars := map[string]string{}
	for _, name := range []string{"/usr/share/coreos/update.conf", "/" + InstallFile, "/etc/coreos/update.conf"} {
		if err := readVariables(filepath.Join(root, name), vars); err != nil && !os.IsNotExist(err) {
			return "", "", err
		}
	}
	return vars["SERVER"], cmp.Or(vars["GROUP"], "stable"), nil
}

// readVariables adds the lines NAME=VALUE of a file to vars.
func readVariables(path string, vars map[string]string) error {
	text, err := os.ReadFile(path)
	for line := range strings.Lines(usertext.TrimBOM(string(text))) {
		if name, value, ok := strings.Cut(line, "="); ok {
			vars[strings.TrimSpace(name)] = strings.Trim(strings.TrimSpace(value), `"'`)
		}
	}
	return err
}
