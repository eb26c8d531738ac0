// Package author names the person behind a change, and records the change.
package author

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/user"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// recordTimeout limits the wait for the store.
const recordTimeout = 5 * time.Second

// Record adds "NAME has TEXT" to the history, also if ctx has ended: the change is made. The unit may be "".
func Record(ctx context.Context, reg *recordstore.Registry, name, unit, text string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), recordTimeout)
	defer cancel()
	return reg.RecordEvent(ctx, record.Event{Kind: record.EventChange, Author: name, Unit: unit, Text: name + " has " + text})
}

// Self returns the user of this process, such as "ann on m1".
func Self() string { return ofProcess(os.Getpid(), os.Getuid()) }

// Peer returns the user at the other end of a Unix socket.
func Peer(conn *net.UnixConn) string {
	pid, uid, err := credentials(conn)
	if err != nil {
		return "a user of the socket"
	}
	return ofProcess(pid, uid)
}

// ofProcess returns "ann as root on m1" after sudo, which keeps the ID of the login.
func ofProcess(pid, uid int) string {
	nameOf := func(id string) string {
		if u, err := user.LookupId(id); err == nil {
			return u.Username
		}
		return "user " + id
	}
	name := nameOf(strconv.Itoa(uid))
	login, _ := os.ReadFile(fmt.Sprintf("/proc/%d/loginuid", pid)) // other systems have none
	if id := string(login); id != "" && id != "4294967295" && id != strconv.Itoa(uid) {
		name = nameOf(id) + " as " + name
	}
	host, _ := os.Hostname() // the name alone must do
	return name + " on " + host
}

// StateChange returns the text for a new desired state of a unit.
func StateChange(u record.Unit, to record.State) string {
	switch {
	case to == record.Launched:
		return "started " + u.Name
	case to == record.Inactive:
		return "unloaded " + u.Name
	case u.DesiredState == record.Launched:
		return "stopped " + u.Name
	}
	return "loaded " + u.Name
}

// MachineChange returns the text for a new state of a machine.
func MachineChange(machine string, to schedule.MachineState) string {
	return map[schedule.MachineState]string{schedule.Open: "uncordoned ", schedule.Cordoned: "cordoned ", schedule.Draining: "begun to drain "}[to] + machine
}

// ReleaseChange returns the text for a release that a user has committed.
func ReleaseChange(r record.Release) string {
	return strings.TrimSuffix(fmt.Sprintf("made %s: %s", r, r.Describe()), ": ")
}
