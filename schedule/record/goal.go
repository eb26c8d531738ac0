package record

import "github.com/strakeproject/strake/schedule"

// The names of rebalance goals.
const (
	goalLevel = "level"
	goalEmpty = "empty"
)

// FormatGoal returns the name of a goal: level or empty.
func FormatGoal(g schedule.Goal) string {
	if g == schedule.Empty {
		return goalEmpty
	}
	return goalLevel
}

// ParseGoal returns the goal with that name, or an [*InvalidError].
func ParseGoal(name string) (schedule.Goal, error) {
	for _, g := range []schedule.Goal{schedule.Level, schedule.Empty} {
		if FormatGoal(g) == name {
			return g, nil
		}
	}
	return schedule.Level, invalidf("invalid goal %q: expect %s or %s", name, goalLevel, goalEmpty)
}
