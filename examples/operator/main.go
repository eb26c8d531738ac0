// Command operator keeps one instance of worker@ for each instance of web@ that works. Store both
// templates with fleetctl, and run it on a machine of the cluster:
//
//	operator [unix:///var/run/fleet.sock]
package main

import (
	"context"
	"flag"
	"log"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

func main() {
	flag.Parse()
	fleet, err := api.NewClient(api.ClientConfig{Endpoint: flag.Arg(0), Timeout: 30 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	for ; ; time.Sleep(time.Second) {
		log.Print(operate(context.Background(), fleet)) // a new run begins with the present status
	}
}

// operate scales the workers after each change, until an error occurs or ctx ends.
func operate(ctx context.Context, fleet *api.Client) error {
	workers := -1
	for status, err := range fleet.FollowStatus(ctx) {
		if err != nil {
			return err
		}
		webs := 0
		for name, u := range status.Units {
			if strings.HasPrefix(name, "web@") && u.Verdict.Kind == record.Working {
				webs++
			}
		}
		isRolling := slices.ContainsFunc(status.Rollouts, func(r api.Rollout) bool { return strings.HasPrefix(r.Unit, "web@") && r.Unfinished() })
		if webs == workers || isRolling { // a rollout takes each instance away for a moment
			continue
		}
		plan, err := deploy.NewScalePlan(ctx, fleet, deploy.Scale{Template: "worker", Instances: webs})
		if err != nil {
			return err
		}
		// Apply returns when the workers work. The next status has all changes of that time.
		if err := plan.Apply(ctx, fleet, deploy.WaitOptions{Grace: time.Second}); err != nil {
			return err
		}
		workers = webs
		log.Println("workers:", workers)
	}
	return ctx.Err()
}
