package agent_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// load gives a name to an image whose ID repeats a digit.
func load(w *fakecluster.World, name, digit string) {
	id := strings.Repeat(digit, 64)
	image := unit.Image{Repository: name, ID: id, IDs: map[string]string{"amd64": id}}
	w.OK(w.Registry.SetLoadedImage(w.Context(), record.LoadedImage{Name: name, Image: image, Time: time.Now()}))
}

// ownImages returns the first digit of each image that the cluster needs.
func ownImages(w *fakecluster.World) string {
	all, err := w.KeptOwnImages(w.Context())
	w.OK(err)
	var digits []string
	for _, image := range all {
		digits = append(digits, image.ID[:1])
	}
	slices.Sort(digits)
	return strings.Join(slices.Compact(digits), " ")
}

func TestALoadedImageStaysWhileAVersionOrItsNameNeedsIt(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const app = "-- app.container --\n[Container]\nImage=docker.io/library/app\n"
		pinned := func() string {
			images, err := w.Client.Images(w.Context(), "app.container")
			w.OK(err)
			return images["docker.io/library/app"].ID
		}
		w.Deploy(app)
		for _, digit := range []string{"1", "2", "3"} {
			load(w, "localhost/app:latest", digit)
			w.Want(pinned(), "[^"+digit+"].*")
			w.Deploy(app)
			w.Want(pinned(), digit+"{64}")
		}
		load(w, "unused:1", "4")
		time.Sleep(time.Minute)
		w.Want(ownImages(w), "2 3 4")

		w.OK(w.Client.RemoveLoadedImage(w.Context(), "unused:1"))
		w.Want(fmt.Sprint(w.Client.RemoveLoadedImage(w.Context(), "unused:1")), ".*no loaded image has the name.*")
		w.OK(w.Client.RemoveLoadedImage(w.Context(), "app"))
		w.Deploy(app + "Exec=edited\n")
		time.Sleep(time.Minute)
		w.Want(pinned()+" "+ownImages(w), "3{64} 3")

		w.OK(w.Client.DestroyUnit(w.Context(), "app.container"))
		time.Sleep(2 * time.Minute)
		w.Want(ownImages(w), "")
	})
}
