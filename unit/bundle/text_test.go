package bundle_test

import (
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit/bundle"
)

func TestALineThatSystemdRejectsNamesItsFile(t *testing.T) {
	const container = "-- a.container --\n[Container]\nImage=a\n"
	for text, want := range map[string]string{
		container + "Environment=A=b\nEnvironment=B=\uFFFF":                         "a.container: line 4: ",
		container + "-- a.container.d/x.conf --\n[Service]\nEnvironment=B=\uFFFF":   "a.container.d/x.conf: line 2: ",
		"-- a.service --\n[Unit]\nDescription=\xfc\n[Service]\nExecStart=/bin/true": "a.service: line 2: ",
	} {
		if _, _, err := bundle.ReadFolder(files(text)); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q\ngives the error %v, want %q", text, err, want)
		}
	}
}
