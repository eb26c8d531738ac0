package podman_test

import (
	"slices"
	"testing"

	"github.com/strakeproject/strake/unit/internal/podman"
)

func TestAConditionDoesNotHideAPath(t *testing.T) {
	for _, c := range []struct {
		key, value, kind string
		want             podman.Help
	}{
		{"ConditionPathExists", "/etc/a.env", "notify", podman.NoHelp},
		{"ConditionPathExists", "/etc/a.env", "oneshot", podman.OutsideHelp},
		{"ConditionPathExists", "!/etc/done", "notify", podman.OutsideHelp},
		{"ConditionHost", "m1", "notify", podman.OutsideHelp},
	} {
		options := []podman.Option{
			{Section: "Unit", Name: c.key, Value: c.value},
			{Section: "Service", Name: "Type", Value: c.kind},
			{Section: "Container", Name: "EnvironmentFile", Value: "/etc/a.env"},
		}
		if paths, help := podman.NewBundle("a.container", options, nil, nil).Paths(); !slices.Equal(paths, []string{"/etc/a.env"}) || help != c.want {
			t.Errorf("%+v: got %q with the help %d", c, paths, help)
		}
	}
}

func TestTheWordsOfAnEntrypointAreNoFlagsOfPodman(t *testing.T) {
	options := []podman.Option{
		{Section: "Container", Name: "Image", Value: "example.com/web:1"},
		{Section: "Container", Name: "PodmanArgs", Value: `"--entrypoint=[\"sh\",\"-c\",\"make --arch $$ARCH\"]"`},
	}
	images := podman.NewBundle("a.container", options, nil, nil).Images()
	if len(images) != 1 || images[0].Obstacle != "" || images[0].Help != podman.NoHelp {
		t.Errorf("got %+v, want one image without an obstacle or help", images)
	}
}
