//go:build linux

// Package host reboots this machine after updates, in turn with the other machines. [Run] is all that
// locksmithd runs: it connects a [reboot.Coordinator] to update_engine, the package manager, logind and
// systemd. It needs root and the system bus, except with [reboot.StrategyOff].
package host
