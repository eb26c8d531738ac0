//go:build linux

package quadlet_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit"
)

// startWatched starts web.container with more lines. After show, "podman ps" lists its container with a state
// and a status, or none for the state "".
func startWatched(t *testing.T, lines string) (b *bench, show func(state, status string)) {
	t.Helper()
	podman := filepath.Join(t.TempDir(), "podman")
	t.Setenv("PATH", filepath.Dir(podman)+":"+os.Getenv("PATH"))
	b = newBench(t)
	b.must(os.WriteFile(podman, []byte("#!/bin/sh\nexec cat $0.json\n"), 0o755))
	show = func(state, status string) {
		list := "[]"
		if state != "" {
			list = fmt.Sprintf(`[{"Names": ["web"], "Labels": {"PODMAN_SYSTEMD_UNIT": "web.service"}, "State": %q, "Status": %q}]`, state, status)
		}
		b.must(os.WriteFile(podman+".json", []byte(list), 0o600))
	}
	show("", "")
	b.must(b.load("web.container", "[Container]\nExec=/bin/sleep 1000\n"+lines))
	b.must(b.Start(t.Context(), "web.container"))
	b.await(b, "web.container active")
	return b, show
}

func TestAContainerThatHasNotRunHasNotPassedItsCheck(t *testing.T) {
	for source, lines := range map[string]string{"image": "", "file": "HealthCmd=false\n"} {
		t.Run(source, func(t *testing.T) {
			b, show := startWatched(t, lines)
			check := b.HealthCheck("web.container")
			for state, status := range map[string]string{"created": "Created (starting)", "initialized": "Initialized (starting)"} {
				show(state, status)
				if err := check(t.Context()); !errors.Is(err, unit.ErrStarting) {
					t.Errorf("%s: got %v, want ErrStarting", status, err)
				}
			}
			show("running", "Up 1 second (unhealthy)")
			if err := check(t.Context()); err == nil || !strings.Contains(err.Error(), "unhealthy") {
				t.Errorf("got %v, want an unhealthy container", err)
			}
		})
	}
}

func TestTheCheckOfAnImageIsFoundAfterACrash(t *testing.T) {
	b, show := startWatched(t, "")
	ctx := t.Context()
	b.must(b.HealthCheck("web.container")(ctx)) // the container has ended, and Podman has removed it
	b.await(b, "web.container active")
	if b.HealthCheck("web.container") != nil {
		t.Error("the same run is checked again")
	}

	b.must(b.services.Stop(ctx, "web.service")) // as by Restart=always
	b.await(b.services, "web.service inactive")
	b.must(b.services.Start(ctx, "web.service"))
	b.await(b, "web.container active")
	show("running", "Up 1 second (unhealthy)")
	check := b.HealthCheck("web.container")
	if check == nil {
		t.Fatal("the next run has no check")
	}
	if err := check(ctx); err == nil || !strings.Contains(err.Error(), "unhealthy") {
		t.Errorf("got %v, want an unhealthy container", err)
	}
}
