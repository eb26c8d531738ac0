// Package rollout brings a new version of the operating system to the machines of a cluster, and stops at
// the first machine on which it does not work. It needs only a store: no update service, and no leader.
//
// Each machine runs an [Agent]:
//
//	agent, err := rollout.NewAgent(rollout.Config{
//		Store:    store,
//		ID:       "m1",
//		Image:    &imageInMemory{versions: rollout.Versions{Running: "7"}}, // your Image, or host.Image
//		Settings: func() (rollout.Settings, error) { return rollout.Settings{Server: "https://updates.example"}, nil },
//		Healthy:  func(context.Context) error { return nil },
//	})
//	running.Go(func() { agent.Run(ctx) }) // a sync.WaitGroup
//	if err := agent.WaitNeedReboot(ctx); err != nil { // returns when a new version is armed
//		log.Fatal(err)
//	}
//
// The machines of a channel share one [Rollout]:
//
//	idle ──▶ canary ──▶ soak ──▶ rolling ──▶ idle
//	            └─────────┴─────────┴──▶ halted
//
// A machine admits itself to the rollout by a compare-and-swap, and then takes these steps:
//
//	admitted ──▶ staging ──▶ armed ──▶ reboot ──▶ trial ──▶ blessed ──▶ proven
//	                │          │                    │          │
//	              error    halt, pause           fallback  unhealthy
//	                ▼          ▼                    ▼          ▼
//	           retry later   disarm          the version is bad: halt all reboots
//
// The agent does not reboot: it is the [reboot.UpdateSource] of a [reboot.Coordinator]. Nor does it fall
// back: the [Image] must do so by itself unless the version is blessed, because a bad version may not run
// the agent at all.
//
// Three rules make a crash in any state harmless:
//
//  1. A machine arms a version only while it is admitted, and leaves only when it is disarmed or done.
//  2. An admission does not expire. If an admitted machine stays silent, the version is bad.
//  3. The [reboot.Halt] is stored before the admission of a failed machine ends.
//
// Each agent measures times with its own clock, so the clocks of the machines need not agree.
package rollout
