// Command locksmithctl shows and changes the reboot semaphore of a cluster:
//
//	locksmithctl status --all
//	locksmithctl set-max 2
//	locksmithctl unlock --reason='disk failed' 69d27b356a94476da859461d3a3bc6fd
//
// Commands, output and exit codes are those of locksmith 0.6. Each global flag can also be a variable,
// such as LOCKSMITHCTL_ENDPOINT. Called by the name locksmithd, the program is the daemon.
package main

import (
	"os"
	"path/filepath"

	"github.com/strakeproject/strake/cmd/internal/locksmith"
)

func main() {
	if filepath.Base(os.Args[0]) == "locksmithd" {
		os.Exit(locksmith.Daemon(os.Args[1:]))
	}
	os.Exit(locksmith.Control(os.Args[1:]))
}
