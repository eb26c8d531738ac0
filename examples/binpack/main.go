// Command binpack packs jobs of its own type onto as few machines as it can, and tells why a job must wait.
package main

import (
	"fmt"
	"log"

	"github.com/strakeproject/strake/schedule"
)

type job struct {
	name       string
	cores, gib int64
}

func (j job) unit() schedule.Unit {
	return schedule.Unit{Name: j.name, Active: true, Request: schedule.Resources{CPU: j.cores * 1000, Memory: j.gib << 30}}
}

func main() {
	cluster := schedule.Cluster{Placed: map[string]string{"index": "b"}} // the jobs that run already
	for _, id := range []string{"a", "b", "c"} {
		cluster.Machines = append(cluster.Machines, schedule.Machine{ID: id, Capacity: &schedule.Resources{CPU: 8000, Memory: 16 << 30}})
	}
	for _, j := range []job{{"index", 2, 4}, {"render", 6, 8}, {"thumbnails", 1, 1}, {"train", 4, 32}} {
		cluster.Units = append(cluster.Units, j.unit())
	}

	plan, err := schedule.Compute(cluster, schedule.Options{Strategy: schedule.Pack})
	if err != nil {
		log.Fatal(err)
	}
	for _, step := range plan.Steps {
		fmt.Println("start", step.Unit, "on", step.To)
	}
	for _, why := range plan.Unplaced {
		fmt.Print(why)
	}
}
