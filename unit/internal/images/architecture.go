package images

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"runtime"

	"github.com/strakeproject/strake/unit"
)

// isNative reports whether the architecture of an image matches the machine. An image may name none.
func isNative(architecture string) bool {
	return architecture == runtime.GOARCH || architecture == ""
}

// canRun reports whether the machine runs the programs of an architecture, perhaps with an emulator.
func canRun(architecture string) bool {
	narrow := map[string]string{"amd64": "386", "arm64": "arm"}
	if isNative(architecture) || architecture == narrow[runtime.GOARCH] {
		return true
	}
	if !unit.IsArchitecture(architecture) {
		return false
	}
	forQEMU := map[string]string{"amd64": "x86_64", "arm64": "aarch64", "386": "i386", "loong64": "loongarch64"}
	entry, _ := os.ReadFile("/proc/sys/fs/binfmt_misc/qemu-" + cmp.Or(forQEMU[architecture], architecture)) // without it, there is no emulator
	return bytes.HasPrefix(entry, []byte("enabled"))
}

// architectureOf returns the architecture of an image that Store has returned.
func architectureOf(image unit.Image) string {
	for architecture, id := range image.IDs {
		if id == image.ID {
			return architecture
		}
	}
	return ""
}

// wrongArchitecture returns the lack of a machine that cannot run an image. Some images state a wrong architecture,
// and run all the same. So the lack is doubtful if the unit may have run before there was this check.
func wrongArchitecture(name, architecture string, mayHaveRun bool) error {
	reason := fmt.Sprintf("the image %s is for %s, and this machine is %s", name, architecture, runtime.GOARCH)
	return FinalLack{&unit.LackError{Reason: reason, Doubtful: mayHaveRun}}
}

// FinalLack is a lack that no command of a unit can mend.
type FinalLack struct{ *unit.LackError }

func (e FinalLack) Unwrap() error { return e.LackError }
