//go:build linux

package quadlet_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
)

func TestARetryGetsTheResultOfASlowPodman(t *testing.T) {
	podman := filepath.Join(t.TempDir(), "podman")
	const script = "#!/bin/sh\nuntil [ -e $0.free ] || [ ! -e $0 ]; do sleep 0.1; done; sleep 0.1; echo '[{\"Names\": [\"taken\"]}]'\n"
	if err := os.WriteFile(podman, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", filepath.Dir(podman)+":"+os.Getenv("PATH"))
	b := newBench(t)
	b.cfg.Patience = time.Millisecond
	b.open()
	load := func(name string) error {
		return b.load(name+".container", "[Container]\nExec=/bin/echo --name "+name+"\n")
	}
	for _, name := range []string{"taken", "web", "web"} {
		if err := load(name); !errors.Is(err, unit.ErrInProgress) {
			t.Fatalf("load %s: got %v, want ErrInProgress", name, err)
		}
	}
	if err := errors.Join(b.load("data.volume", "[Volume]\nLabel=a=b\n"), os.WriteFile(podman+".free", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := wait.Until(ctx, func() error { return load("web") }); err != nil {
		t.Fatal(err)
	}
	if err := load("taken"); err == nil || errors.Is(err, unit.ErrInProgress) {
		t.Errorf("got %v, want a conflict of names", err)
	}
	if got, want := b.units(b), "data.volume inactive, web.container inactive"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
