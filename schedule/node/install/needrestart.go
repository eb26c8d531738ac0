//go:build linux

package install

import (
	"bytes"
	_ "embed"
	"os"
	"path/filepath"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/oschannel"
)

// needrestartText keeps needrestart away from the cluster's units. The .deb has it, too, under another name.
//
//go:embed needrestart.conf
var needrestartText []byte

const needrestartFile = "/etc/needrestart/conf.d/strake.conf"

// exemptFromNeedrestart writes the file. On Debian and Ubuntu it does not wait for needrestart, which may come later.
func exemptFromNeedrestart() error {
	mayRun := exists("/etc/needrestart") || exists("/etc/debian_version")
	if !mayRun || oschannel.IsImage("/") {
		return nil
	}
	if old, _ := os.ReadFile(needrestartFile); bytes.Equal(old, needrestartText) { // a missing file differs
		return nil
	}
	return writeUnit(needrestartFile, needrestartText)
}

func removeNeedrestartFile() error {
	dir := filepath.Dir(needrestartFile)
	defer atomicfile.RemoveEmpty(dir, filepath.Dir(dir))
	return atomicfile.Remove(needrestartFile)
}
