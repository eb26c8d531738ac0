//go:build linux

// These tests boot machines with systemd, and run Strake on them. They need root, and the programs that
// ".ci/run full" installs:
//
//	examples/lab/debian-root /var/tmp/strake-root
//	STRAKE_LAB=on STRAKE_LAB_ROOT=/var/tmp/strake-root go test ./internal/systemtest/machines -run NAME
//
// Without STRAKE_LAB=on no test runs. With it, a test fails if it lacks something.
package machines_test

import (
	"context"
	"fmt"
	"log"
	"maps"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

func TestMain(m *testing.M) {
	switch {
	case len(os.Args) > 1 && os.Args[0] == cloudinit:
		os.Exit(runCloudinit(os.Args[1:]))
	case os.Args[0] == machineTests: // see inMachine
		m.Run()
	case os.Getenv("STRAKE_LAB") != "on":
		fmt.Println("skipped: booting machines needs STRAKE_LAB=on and root")
	default:
		if err := machinelab.Available(); err != nil {
			log.Fatal(err)
		}
		m.Run()
		os.RemoveAll(tree)
	}
}

// enough is the time limit for anything that a test waits for. It is several times what a busy machine
// needs.
const enough = 3 * time.Minute

// boot boots a machine for a test.
func boot(t *testing.T, c machinelab.Config) *machinelab.Machine {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), enough)
	defer cancel()
	m, err := machinelab.Boot(ctx, lean(c))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	return m
}

// oneThread is the file with which lean limits the services of a machine. A test can replace it.
const oneThread = "/etc/systemd/system.conf.d/lean.conf"

// lean saves processor time, which limits how many machines can run at once:
//
//   - Programs in Go use one thread for their goroutines. Idle threads would spin and wake each other.
//   - An empty file masks each generator and service that has no work here. Generators run at each reload.
//
// With the flag -measure, lean changes nothing.
func lean(c machinelab.Config) machinelab.Config {
	if *measure != 0 {
		return c
	}
	files := map[string]machinelab.File{
		oneThread:                              {Content: "[Manager]\nDefaultEnvironment=GOMAXPROCS=1\n"},
		"/etc/systemd/system/ldconfig.service": {},
		"/etc/systemd/system/systemd-journal-catalog-update.service": {},
		"/etc/systemd/system-generators/postgresql-generator":        {},
	}
	for name := range strings.FieldsSeq("cryptsetup debug getty gpt-auto hibernate-resume integritysetup rc-local run ssh system-update sysv tpm2 veritysetup") {
		files["/etc/systemd/system-generators/systemd-"+name+"-generator"] = machinelab.File{}
	}
	maps.Copy(files, c.Files)
	c.Files, c.Env = files, append([]string{"GOMAXPROCS=1"}, c.Env...)
	return c
}

// run runs a shell command in a machine. The test fails if the command fails.
func run(t *testing.T, m *machinelab.Machine, command string) string {
	t.Helper()
	out, err := m.Run(t.Context(), "", "sh", "-c", command)
	if err != nil {
		t.Fatal(err)
	}
	return out
}
