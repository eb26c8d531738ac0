package quadlet

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"sync"
	"time"
)

// podmanBeat is the time between two tests of a Podman whose calls succeed. An idle machine makes no call.
// Podman writes to the disk even for a list, so the test is skipped while podmanFiles stays the same.
const podmanBeat = 5 * time.Minute

var graphRoot = regexp.MustCompile(`(?m)^\s*graphroot\s*=\s*["'](/[^"']*)`)

// StorageDir returns the folder with the images and containers of root. It does not ask Podman.
func StorageDir() string {
	text, _ := os.ReadFile("/etc/containers/storage.conf") // without the file, Podman has its default
	if m := graphRoot.FindSubmatch(text); m != nil {
		return string(m[1])
	}
	return "/var/lib/containers/storage"
}

// podmanFiles describes the program, its libraries, its settings and its storage. It also changes once a day.
func podmanFiles() string {
	storage := StorageDir()
	return time.Now().Format(time.DateOnly) + describeFiles(append(podmanSettings(), storage+"/db.sql", storage+"/*/*.json")...)
}

// podmanSettings returns the patterns for the program, its libraries and its settings.
func podmanSettings() []string {
	program, _ := exec.LookPath("podman") // a missing one is a change
	return []string{program, "/etc/ld.so.cache", "/etc/containers/*", "/etc/containers/*/*"}
}

func describeFiles(patterns ...string) (text string) {
	for _, pattern := range patterns {
		paths, _ := filepath.Glob(pattern)
		for _, path := range paths {
			if info, err := os.Stat(path); err == nil {
				text += fmt.Sprint(path, info.Size(), info.Mode(), info.ModTime())
			}
		}
	}
	return text
}

// podmanTrouble tells a Podman that fails from a call that fails.
type podmanTrouble struct {
	mu        sync.Mutex
	suspected bool      // a call has failed since the last test that has passed
	testing   bool      // a test is running
	err       error     // of the first failed test in a row
	next      time.Time // of the next regular test
	files     string    // podmanFiles after the last test
}

// note takes the result of a call that has used Podman.
func (t *podmanTrouble) note(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.suspected = t.suspected || err != nil
}

// PodmanErr returns an error while Podman cannot even list its containers. It does not wait. After a failed call
// of Podman, and every five minutes, it starts this test in the background, so call it regularly.
func (r plumbing) PodmanErr(ctx context.Context) error {
	t := &r.trouble
	t.mu.Lock()
	defer t.mu.Unlock()
	isDue := false
	if now := time.Now(); now.After(t.next) {
		_, missing := os.Stat(r.cfg.Generator)
		isDue, t.next = !t.next.IsZero() && missing == nil, now.Add(podmanBeat)
	}
	if (t.suspected || isDue) && !t.testing {
		t.testing = true
		suspected, files := t.suspected, t.files
		go func() {
			var err error
			if suspected || files != podmanFiles() {
				_, err = listContainers(context.WithoutCancel(ctx)) // it has a time limit
				files = podmanFiles()
			}
			t.mu.Lock()
			defer t.mu.Unlock()
			t.testing, t.suspected, t.files = false, err != nil, files
			if err == nil || t.err == nil {
				t.err = err
			}
		}()
	}
	return t.err
}
