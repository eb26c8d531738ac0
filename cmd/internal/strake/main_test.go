package strake

import (
	"testing"
	"testing/fstest"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/strakeproject/strake/internal/config/settings"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"strake": Main, "etcdctl": Main, "locksmithctl": Main})
}

// The tests of all commands that change a machine are in internal/systemtest/machines.
func TestScripts(t *testing.T) { testscript.Run(t, testscript.Params{Dir: "testdata"}) }

func FuzzParseConfig(f *testing.F) {
	f.Add([]byte(settings.Defaults))
	f.Add([]byte("machine: [1]\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if c, err := parseConfig(text, fstest.MapFS{}); err == nil && (c.Machine.TTL <= 0 || c.Store.Members%2 == 0) {
			t.Errorf("%q is accepted as %+v", text, c)
		}
	})
}
