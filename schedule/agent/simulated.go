package agent

import (
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/unit"
)

// isSimulated reports whether the agent must leave the host alone, see [unit.Simulator].
func isSimulated(r unit.Runner) bool {
	s, ok := r.(unit.Simulator)
	return ok && s.Simulates()
}

// addSimulatedFacts lets the cluster accept Expose=, Host= and Copies= for the machine.
func addSimulatedFacts(facts map[string]string) {
	for _, fact := range []string{label.ServicesFact, label.PoolFact, label.ResticFact} {
		facts[fact] = "yes"
	}
}

// dropHostOptions removes the options that need a gate, a guard or a pool on the host.
func dropHostOptions(desired map[string]desiredUnit) {
	for name, u := range desired {
		u.Options.Once = false
		u.Options.AtMostOnce = 0
		u.Options.Copies = 0
		u.Options.AutoPool = false
		u.Options.Failover = 0
		desired[name] = u
	}
}
