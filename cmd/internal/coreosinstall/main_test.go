package coreosinstall

import (
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/strakeproject/strake/internal/host/oschannel/releasetest"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"coreos-install": Main})
}

// The scripts install on image files. $CHANNEL is a folder with the versions 1 and 2, signed with $KEY.
func TestTheProgramDoesWhatItsFlagsSay(t *testing.T) {
	key, channel := releasetest.NewKey(t), t.TempDir()
	for _, v := range []string{"1", "2"} {
		key.Publish(channel, map[string]string{"strake_" + v + ".img.zst": releasetest.Compress(t, releasetest.DiskImage(t, v, nil))})
	}
	otherKey := releasetest.NewKey(t)
	testscript.Run(t, testscript.Params{Dir: "testdata", Setup: func(env *testscript.Env) error {
		env.Setenv("PATH", env.Getenv("PATH")+":/usr/sbin")
		env.Setenv("CHANNEL", channel)
		env.Setenv("KEY", key.Keyring)
		env.Setenv("OTHER_KEY", otherKey.Keyring)
		return nil
	}})
}
