package quadlet

import (
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/images"
)

func TestAContainerTakesEachFieldThatItLacksFromTheCheckOfItsImage(t *testing.T) {
	const oci, docker = "application/vnd.oci.image.manifest.v1+json", "application/vnd.docker.distribution.manifest.v2+json"
	const command = `HealthCmd=["CMD-SHELL","test $$A = 1%%"]`
	check := &images.Check{Test: []string{"CMD-SHELL", "test $A = 1%"}, Interval: 5 * time.Second, Retries: 9}
	for _, c := range []struct {
		format, own, want string
		defaulted         []string
	}{
		{oci, "", command + " HealthInterval=5s HealthRetries=9", nil},
		{docker, "", "", nil},
		{docker, "HealthRetries=3", command + " HealthInterval=5s", nil},
		{oci, "HealthCmd=none", "", nil},
		{oci, "PodmanArgs=--no-healthcheck", "", nil},
		{docker, "HealthCmd=true\nHealthInterval=30s\nHealthRetries=3", "HealthRetries=9", []string{"HealthRetries"}},
	} {
		f, err := unit.Parse([]byte("[Container]\nImage=a\n" + c.own + "\n"))
		if err != nil {
			t.Fatal(err)
		}
		image := images.Stored{ID: "none", ManifestType: c.format, HealthCheck: check}
		got, err := checkSettings(uncompleted(unit.Unit{Name: "a.container", File: f}), image, c.defaulted)
		if strings.Join(got, " ") != c.want || err != nil {
			t.Errorf("%q in %s: got %q and %v, want %q", c.own, c.format, got, err, c.want)
		}
	}
}
