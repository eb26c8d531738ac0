package layout_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

var machines = []record.Machine{{ID: "m1"}, {ID: "m2"}}

// launched returns a unit on m1 that has further lines in the main section of its file.
func launched(t *testing.T, name, lines string) record.Unit {
	t.Helper()
	head := "[Service]\nExecStart=/bin/true\n"
	if unit.Name(name).IsQuadlet() {
		head = "[Container]\nImage=app\n"
	}
	f, err := unit.Parse([]byte(head + lines))
	if err != nil {
		t.Fatal(err)
	}
	u, err := record.Unit{Name: name, Machine: "m1", DesiredState: record.Launched}.WithFile(f)
	if err != nil {
		t.Fatal(err)
	}
	return u
}

func namesOf(units []record.Unit) (names []string) {
	for _, u := range units {
		names = append(names, u.Name)
	}
	return names
}

func TestAMachineLoadsItsOwnUnitsAndThenTheGlobalOnesThatItAdmits(t *testing.T) {
	stopped, secondRun := launched(t, "stopped.service", ""), launched(t, "guest.service", "")
	stopped.DesiredState = record.Inactive
	secondRun.Stored.SecondRun = &stored.SecondRun{Machine: "m2"}
	units := []record.Unit{
		launched(t, "all.service", "[X-Fleet]\nGlobal=true"),
		launched(t, "shy.service", "[X-Fleet]\nGlobal=true\nConflicts=web.service"),
		launched(t, "web.service", ""),
		stopped,
		secondRun,
	}
	for machine, want := range map[string]string{
		"m1": "[web.service guest.service all.service]",
		"m2": "[guest.service all.service shy.service]",
	} {
		if got := fmt.Sprint(namesOf(layout.Assigned(record.Machine{ID: machine}, units))); got != want {
			t.Errorf("%s: got %s, want %s", machine, got, want)
		}
	}
}

func TestWhichUnitsStayTogether(t *testing.T) {
	for _, c := range []struct {
		web, db string
		want    bool
	}{
		{"", "", false},
		{"[X-Fleet]\nMachineOf=db.container", "", true},
		{"[Unit]\nRequires=db.service", "", true},
		{"Volume=rows:/data", "Volume=rows:/data", true},
		{"Volume=pages:/data", "Volume=rows:/data", false},
	} {
		l := layout.New([]record.Unit{launched(t, "db.container", c.db), launched(t, "web.container", c.web)}, machines, nil)
		if got := slices.Contains(l.Group("web.container"), "db.container"); got != c.want {
			t.Errorf("%q and %q: got %v, want %v", c.web, c.db, got, c.want)
		}
	}
}

func TestAUnitHasItsHomeWhereItsDataIs(t *testing.T) {
	rows := record.Volume{Name: "rows", Machine: "m2", Users: []record.VolumeUser{{Unit: "db.container", Source: "rows"}}}
	forgotten := rows
	forgotten.Forgotten = true
	for _, c := range []struct {
		lines  string
		volume record.Volume
		want   string
	}{
		{"Volume=rows:/data", rows, "m2"},
		{"Volume=rows:/data", forgotten, ""},
		{"", record.Volume{Name: "rows", Machine: "m2"}, ""},
	} {
		db := launched(t, "db.container", c.lines)
		db.Machine = ""
		if got := layout.New([]record.Unit{db}, machines, []record.Volume{c.volume}).Home(db.Name).Machine; got != c.want {
			t.Errorf("%q with %+v: got %q, want %q", c.lines, c.volume, got, c.want)
		}
	}
}
