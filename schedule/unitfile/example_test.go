package unitfile_test

import (
	"fmt"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
)

func ExampleRead() {
	text := []byte(`
[Service]
ExecStart=/usr/bin/web
MemoryMax=2G

[X-Fleet]
CPU=500m
Require=disk=ssd
Conflicts=%p@*.service
`)
	f, err := unit.Parse(text)
	if err != nil {
		fmt.Println(err)
		return
	}
	u, warnings, err := unitfile.Read("web@1.service", f, unitfile.Estimate)
	if err != nil {
		fmt.Println(err)
		return
	}
	machines := []schedule.Machine{
		{ID: "m1", Metadata: map[string]string{"disk": "hdd"}},
		{ID: "m2", Metadata: map[string]string{"disk": "ssd"}},
	}
	plan, err := schedule.Compute(schedule.Cluster{Machines: machines, Units: []schedule.Unit{u}}, schedule.Options{})
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println("requests", u.Request.CPU, "estimate", u.Estimate.Memory>>20, "warnings", len(warnings))
	fmt.Print(plan)
	// Output:
	// requests 500 estimate 2048 warnings 0
	// 0 web@1.service - -> m2 new
}
