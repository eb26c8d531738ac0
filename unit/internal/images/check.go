package images

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/container/podmanhost"
)

// This file is about the HEALTHCHECK of an image. Podman drops it if the image has OCI's format, and never merges it
// with the settings of a container, as Docker does. So the container gets these settings in so many words: a Compose
// service from its plan (see composefile.Completion), and a Quadlet file with ImageCheck=yes when it is loaded.

// Check is a HEALTHCHECK in the configuration of an image. Each field may be zero.
type Check struct {
	Test                           []string
	Interval, Timeout, StartPeriod time.Duration
	Retries                        int
}

// maxCheckCommand is the size in bytes up to which the command of a check fits into a unit.
const maxCheckCommand = 64 << 10

// ReadCheck reads the configuration as the registry has sent it. No command of Podman prints it, but its storage has
// it in a file whose name encodes the digest. With another layout, the check is the one that Podman reports.
func (i Stored) ReadCheck() (Check, error) {
	var raw struct {
		Config struct{ Healthcheck Check }
	}
	name := "=" + base64.StdEncoding.EncodeToString([]byte("sha256:"+i.ID))
	files, _ := filepath.Glob(filepath.Join(podmanhost.StorageDir(), "*-images", i.ID, name)) // an invalid pattern finds none
	if len(files) == 0 {
		return *cmp.Or(i.HealthCheck, &Check{}), nil
	}
	text, err := os.ReadFile(files[0])
	if err == nil {
		err = json.Unmarshal(text, &raw)
	}
	if err == nil && len(strings.Join(raw.Config.Healthcheck.Test, " ")) > maxCheckCommand {
		err = fmt.Errorf("its command has more than %d bytes", maxCheckCommand)
	}
	if err != nil {
		return Check{}, fmt.Errorf("read the health check of the image %.12s: %w", i.ID, err)
	}
	return raw.Config.Healthcheck, nil
}
