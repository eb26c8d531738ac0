package record

import (
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/unit"
)

// LoadedImage is a name that stands for an image from an archive. While the cluster has the name, each unit
// gets this image at its next apply, and no registry is asked.
type LoadedImage struct {
	Name  string     `json:"name"`
	Image unit.Image `json:"image"`
	// Time is the end of the load.
	Time time.Time `json:"time"`
}

// Matches reports whether the name of an image in a unit means this image. Docker and Podman complete a short
// name differently, so app, localhost/app:latest and docker.io/library/app are one name.
func (l LoadedImage) Matches(name string) bool {
	return stored.PlainImageName(name) == stored.PlainImageName(l.Name)
}
