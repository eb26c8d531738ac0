package agent

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// TestPlanTranscripts runs testdata/plan. The command "round" prints the tasks of
// one iteration. Its input describes the desired and the actual state:
//
//	machine ID k=v...                                    the agent's machine
//	unit NAME STATE [on=ID] [version=V] [KEY=VALUE...]   a unit in the registry
//	held NAME STATE [version=V]                          a unit in the Runner
//
// KEY=VALUE is an [X-Fleet] option.
func TestPlanTranscripts(t *testing.T) {
	datadriven.RunTest(t, "testdata/plan", func(t *testing.T, d *datadriven.TestData) string {
		var machine record.Machine
		var units []record.Unit
		actual := make(map[string]unit.State)
		for line := range strings.Lines(d.Input) {
			words := strings.Fields(line)
			options := make(map[string]string)
			var rest []string
			for _, w := range words[2:] {
				if k, v, ok := strings.Cut(w, "="); ok {
					options[k] = v
				} else {
					rest = append(rest, w)
				}
			}
			switch words[0] {
			case "machine":
				machine = record.Machine{ID: words[1], PublicIP: netip.MustParseAddr("127.0.0.1"), Metadata: options}
			case "unit":
				units = append(units, testUnit(t, words[1], record.State(rest[0]), options))
			case "held":
				u := testUnit(t, words[1], "", options)
				actual[words[1]] = unit.State{Hash: u.Hash, Started: rest[0] == "launched"}
			}
		}
		var b strings.Builder
		for _, task := range plan(desiredUnits(machine, units), actual) {
			fmt.Fprintf(&b, "%s %s: %s\n", task.op, task.unit, task.reason)
		}
		if b.Len() == 0 {
			return "nothing\n"
		}
		return b.String()
	})
}

func testUnit(t *testing.T, name string, target record.State, options map[string]string) record.Unit {
	t.Helper()
	text := "[Service]\nExecStart=/bin/true " + options["version"] + "\n[X-Fleet]\n"
	for k, v := range options {
		if k != "version" && k != "on" {
			text += k + "=" + v + "\n"
		}
	}
	f, err := unit.Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	o, _, err := unit.ParseOptions(name, f)
	if err != nil {
		t.Fatal(err)
	}
	return record.Unit{Name: name, File: f, Hash: f.Hash(), Options: o, DesiredState: target, Machine: options["on"]}
}

func TestServiceGetsItsPortsInTheEnvironment(t *testing.T) {
	u := testUnit(t, "web@1.service", record.Launched, map[string]string{"on": "m1", "Ports": "dynamic:2"})
	u.Ports = []uint16{8000, 8003}
	desired := desiredUnits(record.Machine{ID: "m1"}, []record.Unit{u})
	if len(desired) != 1 {
		t.Fatalf("got %d units, want 1", len(desired))
	}
	got := desired["web@1.service"]
	const want = "[Service]\nExecStart=/bin/true\nEnvironment=PORT0=8000\nEnvironment=PORT1=8003\n\n[X-Fleet]\nPorts=dynamic:2\n"
	if text := got.File.String(); text != want {
		t.Errorf("file: got\n%s\nwant\n%s", text, want)
	}
	if got.Hash == u.Hash || got.Hash != got.File.Hash() {
		t.Errorf("hash: got %s, before %s", got.Hash, u.Hash)
	}
}
