//go:build linux

package disklab_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"time"

	"github.com/strakeproject/strake/internal/lab/disklab"
)

// Each flush of dd takes at least 20 ms.
func Example() {
	dir, err := os.MkdirTemp("", "disklab")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)
	took := make(chan time.Duration)
	go func() {
		defer close(took)
		runtime.LockOSThread() // never unlocked: the filter stays on this thread
		disk, err := disklab.Attach()
		if err != nil {
			fmt.Println(err)
			return
		}
		defer disk.Close()
		disk.Set(disklab.Fault{Delay: 20 * time.Millisecond})
		start := time.Now()
		cmd := exec.Command("dd", "if=/dev/zero", "of="+filepath.Join(dir, "f"), "bs=1k", "count=1", "conv=fsync", "status=none")
		err = cmd.Run()
		if err != nil {
			fmt.Println(err)
			return
		}
		took <- time.Since(start)
	}()
	fmt.Println("slow:", <-took >= 20*time.Millisecond)
	// Output: slow: true
}
