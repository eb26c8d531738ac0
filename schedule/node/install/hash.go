//go:build linux

package install

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// hashFile spares a restarted daemon the hashing of its program. That takes seconds on a busy machine, while
// the leases of its units and its floating addresses run out. The file goes with a reboot, or with the service.
const hashFile = "/run/strake-program"

// cachedHash returns the SHA-256 of a file. It reads the file only if it has changed since the hash was
// written to the file cache.
func cachedHash(path, cache string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	var stat unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &stat); err != nil {
		return "", fmt.Errorf("stat %s: %w", path, err)
	}
	key := fmt.Sprintln(stat.Dev, stat.Ino, stat.Size, stat.Ctim.Nano())
	text, _ := os.ReadFile(cache) // missing after a boot
	if hash, ok := strings.CutPrefix(string(text), key); ok && len(hash) == 2*sha256.Size {
		return hash, nil
	}
	sum := sha256.New()
	if _, err := io.Copy(sum, file); err != nil {
		return "", err
	}
	hash := fmt.Sprintf("%x", sum.Sum(nil))
	_ = os.WriteFile(cache, []byte(key+hash), 0o600) // a full /run must not stop the daemon
	return hash, nil
}
