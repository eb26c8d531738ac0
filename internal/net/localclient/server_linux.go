package localclient

import (
	"os"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// Server is the process behind a socket that listens.
type Server struct {
	// Program is the name of the process, such as "conmon".
	Program string
	// Service has the process, or the monitor of its container. It is "" for a process outside of all services.
	Service string
	// DockerID is the ID of its container of Docker, or "".
	DockerID string
}

var (
	dockerGroup = lazy.Regexp(`/docker[-/]([0-9a-f]{64})`)
	statusLines = lazy.Regexp(`(?s)^Name:\t([^\n]*)\n.*\nPPid:\t(\d+)\n`)
)

// ServerOf finds the process that has a socket open.
func ServerOf(inode uint32) (s Server, _ error) {
	own, err := cgroupOf("self")
	if err != nil {
		return s, err
	}
	pid, err := processWith(inode)
	if err != nil {
		return s, err
	}
	s.Program, _ = readStatus(pid)
	for {
		group, err := cgroupOf(pid)
		if err != nil {
			return s, err
		}
		group = below(own, group)
		if m := dockerGroup().FindStringSubmatch(group); m != nil {
			s.DockerID = m[1]
		}
		place := Locate(group)
		if place.Service != "" || !place.InContainer {
			s.Service = place.Service
			return s, nil
		}
		_, pid = readStatus(pid) // the container has a scope of its own, and its monitor is its parent
	}
}

// readStatus returns the name of a process, and the PID of its parent. Both are empty if the process has ended.
func readStatus(pid string) (name, parent string) {
	text, _ := os.ReadFile("/proc/" + pid + "/status")
	if m := statusLines().FindStringSubmatch(string(text)); m != nil {
		return m[1], m[2]
	}
	return "", ""
}
