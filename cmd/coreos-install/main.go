// Command coreos-install writes Strake's operating system to a disk:
//
//	coreos-install -d /dev/sda -C stable -c config.yaml
//
// It asks nothing and does not reboot. If a check fails, the exit status is 1 and the disk is unchanged.
// See docs/os.md.
package main

import "github.com/strakeproject/strake/cmd/internal/coreosinstall"

func main() { coreosinstall.Main() }
