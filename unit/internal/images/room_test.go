//go:build linux

package images

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// crowdedPodman has a file for each removed image. Its pulls work after three removals.
const crowdedPodman = `#!/bin/sh
case "$*" in
"images --format=json") echo '[
	{"Id": "used", "Names": ["localhost/strake/app:used"], "Containers": 1},
	{"Id": "named", "Names": ["localhost/strake/app:named", "localhost/mine:latest"]},
	{"Id": "rebuilt", "Names": ["localhost/strake/app:rebuilt"]},
	{"Id": "running", "Names": ["localhost/strake/app:running"]},
	{"Id": "v4", "Names": ["localhost/strake/app:v4"]},
	{"Id": "v3", "Names": ["localhost/strake/app:v3"]},
	{"Id": "v2", "Names": ["localhost/strake/app:v2"]},
	{"Id": "v1", "Names": ["localhost/strake/app:v1"]}]';;
rmi*) : >"$0.gone.${3##*:}";;
pull*) test -e "$0.gone.v3" || { echo "Error: write: no space left on device" >&2; exit 125; }; echo new;;
"image inspect -- new") echo '[{"Id": "new", "Digest": "sha256:1", "RepoTags": ["images.example/a:latest"]}]';;
"image inspect "*) echo "Error: image not known" >&2; exit 125;;
esac
`

// crowdedStore has a disk of 100 bytes, on which each removed image frees two. lost gets their IDs.
func crowdedStore(t *testing.T, free int64) (_ *Store, lost *[]string) {
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/podman", []byte(crowdedPodman), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	s, lost := New(dir), new([]string)
	s.fresh.Store("rebuilt", time.Now())
	s.measure = func() (imagearchive.Space, error) {
		gone, err := filepath.Glob(dir + "/podman.gone.*")
		return imagearchive.Space{Free: free + 2*int64(len(gone)), Total: 100}, err
	}
	list := func(context.Context) ([]string, error) {
		return strings.Fields("elsewhere used named rebuilt v1 v2 v3 v4"), nil
	}
	s.UseSpares(list, func(_ context.Context, id string) { *lost = append(*lost, id) })
	return s, lost
}

func TestAFullDiskGivesUpTheFirstSpareImagesUntilItHasRoom(t *testing.T) {
	for free, want := range map[int64]string{6: "[]", 5: "[v1]", 2: "[v1 v2]", -100: "[v1 v2 v3 v4]"} {
		s, lost := crowdedStore(t, free)
		if err := s.MakeRoom(t.Context()); err != nil || fmt.Sprint(*lost) != want {
			t.Errorf("with %d %% free: got %v and %v, want %s", free, *lost, err, want)
		}
	}
}

func TestAPullThatDoesNotFitTakesTheRoomOfSpareImages(t *testing.T) {
	for free, want := range map[int64]string{6: "new [v1 v2 v3]", 30: " []"} {
		s, lost := crowdedStore(t, free)
		image, err := s.Get(t.Context(), podman.ImageUse{Image: podman.Image{Name: "images.example/a", Policy: "missing"}}, unit.SupplyOptions{}, nil)
		if got := fmt.Sprint(image.ID, " ", *lost); got != want || (err == nil) != (image.ID != "") {
			t.Errorf("with %d %% free: got %q and %v, want %q", free, got, err, want)
		}
	}
}
