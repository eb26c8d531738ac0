// Package podmanhost knows where Podman keeps its files on this machine, and has the types and limits for calls of it.
// It also describes the networks of containers, and finds a fault under AppArmor.
package podmanhost

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"time"
)

// Timeout limits each call of podman, which can wait for ever for a lock.
const Timeout = 30 * time.Second

// DockerVolumesFact has the names of Docker's volumes on a machine, with commas between them.
const DockerVolumesFact = "docker-volumes"

// ShortName returns a word for a unit that needs no quotes in any syntax.
func ShortName(name string) string { return fmt.Sprintf("%.6x", sha256.Sum256([]byte(name))) }

var graphRoot = regexp.MustCompile(`(?m)^\s*graphroot\s*=\s*["'](/[^"']*)`)

// StorageDir returns the folder with the images and containers of root. It does not ask Podman.
func StorageDir() string {
	text, _ := os.ReadFile("/etc/containers/storage.conf") // without the file, Podman has its default
	if m := graphRoot.FindSubmatch(text); m != nil {
		return string(m[1])
	}
	return "/var/lib/containers/storage"
}

// Files describes the program, its libraries, its settings and its storage. It also changes once a day.
func Files() string {
	storage := StorageDir()
	return time.Now().Format(time.DateOnly) + DescribeFiles(append(Settings(), storage+"/db.sql", storage+"/*/*.json")...)
}

// Settings returns the patterns for the program, its libraries and its settings.
func Settings() []string {
	program, _ := exec.LookPath("podman") // a missing one is a change
	return []string{program, "/etc/ld.so.cache", "/etc/containers/*", "/etc/containers/*/*"}
}

func DescribeFiles(patterns ...string) (text string) {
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
