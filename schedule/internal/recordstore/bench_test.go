package recordstore_test

import (
	"fmt"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// BenchmarkFollow opens a cache of a registry with 10,000 units.
func BenchmarkFollow(b *testing.B) {
	r := recordstore.New(openStore(b), recordstore.Config{})
	for i := range 10_000 {
		name := fmt.Sprintf("u%d.service", i)
		ok(b, r.CreateUnit(b.Context(), name, parse(b, fmt.Sprintf("[Service]\nExecStart=/bin/sleep %d\n", i)), record.Launched))
		ok(b, r.Schedule(b.Context(), name, fmt.Sprintf("m%d", i%100)))
	}
	for name, scope := range map[string]recordstore.Scope{"engine": {}, "agent": {Machine: "m7"}} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				v, err := r.Follow(b.Context(), scope)
				ok(b, err)
				v.Close()
			}
		})
	}
}

// BenchmarkPlacement moves a unit between two machines while an engine and 100 agents watch.
func BenchmarkPlacement(b *testing.B) {
	store := openStore(b)
	r := recordstore.New(store, recordstore.Config{})
	ok(b, r.CreateUnit(b.Context(), "a.service", parse(b, sleeper), record.Launched))
	ok(b, r.Schedule(b.Context(), "a.service", "m0"))
	follow(b, r, recordstore.Scope{})
	for i := range 100 {
		follow(b, recordstore.New(store, recordstore.Config{}), recordstore.Scope{Machine: fmt.Sprintf("m%d", i)})
	}
	from := 0
	for b.Loop() {
		to := (from + 1) % 100
		ok(b, r.Reschedule(b.Context(), "a.service", fmt.Sprintf("m%d", from), fmt.Sprintf("m%d", to)))
		from = to
	}
}

// BenchmarkLayout has 10,000 units on 1,000 machines. The engine makes a layout for each plan.
func BenchmarkLayout(b *testing.B) {
	for _, setting := range []string{"Image=x", "Volume=data-%i:/data", "Network=app", "Volume=/srv/all:/data\nPublishPort=80:80"} {
		f, err := unit.Parse([]byte("[Container]\n" + setting))
		var units []record.Unit
		var machines []record.Machine
		var volumes []record.Volume
		for i := 0; i < 10000 && err == nil; i++ {
			u := record.Unit{Name: fmt.Sprintf("web@%d.container", i), DesiredState: record.Launched, Machine: fmt.Sprint("m", i%1000)}
			if u, err = u.WithFile(f); i < 1000 {
				machines = append(machines, record.Machine{ID: u.Machine, Facts: map[string]string{"podman": "5.4"}})
			} else if u.Options.Ports != nil {
				break // one instance on each machine
			}
			units = append(units, u)
			for _, v := range u.Profile.Volumes {
				volumes = append(volumes, record.Volume{Name: v.Name, Machine: u.Machine, Users: []record.VolumeUser{{Unit: u.Name}}})
			}
		}
		if err != nil {
			b.Fatal(err)
		}
		b.Run(setting, func(b *testing.B) {
			for b.Loop() {
				layout.New(units, machines, volumes)
			}
		})
	}
}
