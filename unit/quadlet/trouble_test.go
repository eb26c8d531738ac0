//go:build linux

package quadlet_test

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/friend"
)

func TestAnIdleMachineNoticesABrokenPodman(t *testing.T) {
	b, dir := newBench(t), t.TempDir()
	t.Setenv("PATH", dir)
	synctest.Test(t, func(t *testing.T) {
		after := func(d time.Duration, podman string) error {
			if err := os.WriteFile(filepath.Join(dir, "podman"), []byte("#!/bin/sh\n"+podman), 0o700); err != nil {
				t.Fatal(err)
			}
			time.Sleep(d)
			_ = friend.Of(b.Runner).PodmanErr(t.Context()) // starts the test, if one is due
			synctest.Wait()
			defer synctest.Wait()
			return friend.Of(b.Runner).PodmanErr(t.Context())
		}
		if early, late := after(time.Minute, "exit 125"), after(6*time.Minute, "exit 125"); early != nil || late == nil {
			t.Errorf("got %v and then %v, want an error only after the regular test", early, late)
		}
		if err := after(time.Second, "echo []; echo >>"+dir+"/calls"); err != nil {
			t.Errorf("after the repair: %v", err)
		}
		time.Sleep(6 * time.Minute)
		_ = friend.Of(b.Runner).PodmanErr(t.Context())
		synctest.Wait()
		if calls, _ := os.ReadFile(dir + "/calls"); len(calls) != 1 {
			t.Errorf("got %d calls of an unchanged Podman, want 1", len(calls))
		}
	})
}
