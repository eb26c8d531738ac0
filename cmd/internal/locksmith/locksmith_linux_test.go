package locksmith_test

import (
	"bufio"
	"context"
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/godbus/dbus/v5"
	"github.com/rogpeppe/go-internal/testscript"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/cmd/internal/locksmith"
	"github.com/strakeproject/strake/internal/testing/porttest"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){
		"locksmithctl": func() { os.Exit(locksmith.Control(os.Args[1:])) },
		"locksmithd":   func() { os.Exit(locksmith.Daemon(os.Args[1:])) },
		"systemctl": func() { // prints the file with the name of the command
			text, _ := os.ReadFile(os.Args[1])
			fmt.Print(string(text))
		},
	})
}

// TestScripts runs the scripts in testdata. They never reach the system bus of this machine.
//
//	bus                 starts a private bus with stand-ins for logind and update_engine
//	name ID NAME        stores the name of a machine of fleet
//	await PATTERN FILE  waits until the file matches
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir:  "testdata",
		Cmds: map[string]func(*testscript.TestScript, bool, []string){"bus": startBus, "await": await, "name": storeName},
		Setup: func(env *testscript.Env) error {
			store := memory.New()
			server := httptest.NewServer(httpapi.New(httpapi.Config{Store: store}))
			env.Defer(func() { store.Close(); server.Close() })
			env.Values["registry"] = registry.New(store, registry.Config{})
			env.Vars = append(env.Vars, "LOCKSMITHCTL_ENDPOINT="+server.URL, "LOCKSMITHD_ENDPOINT="+server.URL,
				"LOCKSMITH_ROOT="+env.WorkDir, "DBUS_SYSTEM_BUS_ADDRESS=unix:path=/nonexistent", "ADDR="+porttest.Addr(t))
			return nil
		},
	})
}

func storeName(ts *testscript.TestScript, _ bool, args []string) {
	m := record.Machine{ID: args[0], Facts: map[string]string{"hostname": args[1]}}
	reg, err := ts.Value("registry").(*registry.Registry).Join(context.Background(), m, "1", time.Minute)
	ts.Check(err)
	ts.Check(reg.Leave(context.Background()))
}

func await(ts *testscript.TestScript, _ bool, args []string) {
	var text []byte
	for start := time.Now(); !regexp.MustCompile(args[0]).Match(text); time.Sleep(10 * time.Millisecond) {
		if text, _ = os.ReadFile(ts.MkAbs(args[1])); time.Since(start) > time.Minute {
			ts.Fatalf("timeout; %s has:\n%s", args[1], text)
		}
	}
}

// startBus starts the stand-ins. The existence of the files "updated", "inhibited", "login" and "denied"
// controls them. They write the files "rebooted" and "terminal".
func startBus(ts *testscript.TestScript, _ bool, _ []string) {
	daemon := exec.Command("dbus-daemon", "--session", "--nofork", "--print-address")
	out, err := daemon.StdoutPipe()
	ts.Check(err)
	ts.Check(daemon.Start())
	ts.Defer(func() { _, _ = daemon.Process.Signal(unix.SIGTERM), daemon.Wait() })
	address, err := bufio.NewReader(out).ReadString('\n')
	ts.Check(err)
	ts.Setenv("DBUS_SYSTEM_BUS_ADDRESS", strings.TrimSpace(address))
	bus, err := dbus.Connect(strings.TrimSpace(address))
	ts.Check(err)

	dir, tty := ts.MkAbs("."), openTerminal(ts)
	exists := func(name string) bool { _, err := os.Stat(dir + "/" + name); return err == nil }
	type inhibitor struct {
		What, Who, Why, Mode string
		UID, PID             uint32
	}
	type session struct {
		ID         string
		UID        uint32
		User, Seat string
		Path       dbus.ObjectPath
	}
	ts.Check(bus.ExportMethodTable(map[string]any{
		"Reboot": func(bool) *dbus.Error {
			if exists("denied") || os.WriteFile(dir+"/rebooted", []byte("yes"), 0o644) != nil {
				return dbus.MakeFailedError(os.ErrPermission)
			}
			return nil
		},
		"ListInhibitors": func() ([]inhibitor, *dbus.Error) {
			all := []inhibitor{{What: "shutdown", Mode: "delay"}, {What: "sleep", Mode: "block"}}
			if exists("inhibited") {
				all = append(all, inhibitor{"sleep:shutdown", "backup", "copying files", "block", 0, 42})
			}
			return all, nil
		},
		"ListSessions": func() ([]session, *dbus.Error) { return []session{{Path: "/session"}}, nil },
	}, "/org/freedesktop/login1", "org.freedesktop.login1.Manager"))
	ts.Check(bus.ExportMethodTable(map[string]any{"GetAll": func(string) (map[string]any, *dbus.Error) {
		return map[string]any{"TTY": tty, "Class": map[bool]string{true: "user", false: "greeter"}[exists("login")]}, nil
	}}, "/session", "org.freedesktop.DBus.Properties"))
	ts.Check(bus.ExportMethodTable(map[string]any{"GetStatus": func() (int64, float64, string, string, int64, *dbus.Error) {
		return 0, 0, map[bool]string{true: "UPDATE_STATUS_UPDATED_NEED_REBOOT", false: "UPDATE_STATUS_IDLE"}[exists("updated")], "0.0.0", 0, nil
	}}, "/com/coreos/update1", "com.coreos.update1.Manager"))
	for _, name := range []string{"org.freedesktop.login1", "com.coreos.update1"} {
		_, err := bus.RequestName(name, 0)
		ts.Check(err)
	}
}

// openTerminal returns the name of a new terminal, and copies its output to the file "terminal".
func openTerminal(ts *testscript.TestScript) string {
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	ts.Check(err)
	ts.Check(unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	ts.Check(err)
	file, err := os.Create(ts.MkAbs("terminal"))
	ts.Check(err)
	master := os.NewFile(uintptr(fd), "ptmx")
	ts.Defer(func() { master.Close(); file.Close() })
	go file.ReadFrom(master)
	return fmt.Sprint("pts/", number)
}
