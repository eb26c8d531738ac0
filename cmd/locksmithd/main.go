// Command locksmithd reboots this machine after an update, while enough other machines stay up:
//
//	REBOOT_STRATEGY=etcd-lock locksmithd --reboot-windows='Sat,Sun 02:00/3h'
//
// It waits for an update, for the window, and for a slot of the reboot semaphore. Then it drains the
// machine and reboots it. After the boot it releases the slot when the machine is healthy.
//
// An update is a signal of update_engine, Debian's file /run/reboot-required, or the success of
// --need-reboot-command.
//
// Each flag can also be a variable, such as LOCKSMITHD_GROUP for --group. Variables that are not set
// are read from /etc/coreos/update.conf. Flags, variables and keys are those of locksmith 0.6.
package main

import (
	"os"

	"github.com/strakeproject/strake/cmd/internal/locksmith"
)

func main() { os.Exit(locksmith.Daemon(os.Args[1:])) }
