//go:build linux

package quadlet_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/unit"
)

const listingPodman = `#!/bin/sh
echo '[{"Name": "rows", "Driver": "local", "Mountpoint": "/volumes/rows"},
	{"Name": "disk", "Driver": "local", "Options": {"device": "/dev/sdb"}},
	{"Name": "plugin", "Driver": "other"}]'
`

func TestOnlyPlainVolumesOfPodmanHaveFilesToCopy(t *testing.T) {
	b, dir := newBench(t), t.TempDir()
	if err := os.WriteFile(dir+"/podman", []byte(listingPodman), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	for name, want := range map[string]string{
		"rows":   "/volumes/rows<nil>",
		"row":    "does not exist", // never created, or created by Docker
		"disk":   "cannot be copied",
		"plugin": "cannot be copied",
	} {
		path, _, err := b.InspectVolume(t.Context(), unit.Volume{Name: name, Source: name})
		if got := fmt.Sprint(path, err); !strings.HasSuffix(got, want) {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}

func TestASearchForManyVolumesAsksPodmanOnce(t *testing.T) {
	b, dir := newBench(t), t.TempDir()
	if err := os.WriteFile(dir+"/podman", []byte(listingPodman+"echo call >>"+dir+"/calls\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	found, err := friend.Of(b.Runner).FindVolumes(t.Context(), []string{"row", "rows", dir, "disk"})
	if err != nil || found["row"].Exists || !found["rows"].Exists || !found[dir].Exists || !found["disk"].Exists {
		t.Errorf("got %+v, %v, want all but row", found, err)
	}
	if calls, err := os.ReadFile(dir + "/calls"); string(calls) != "call\n" {
		t.Errorf("got the calls %q, %v, want one", calls, err)
	}
}
