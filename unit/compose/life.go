package compose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/strakeproject/strake/unit/internal/podman"
)

// addDependencies uses Requires= only where the start must fail without the other service, or where the file asks
// for a common restart. It would also restart this service with each upgrade of the other one.
func (s service) addDependencies() {
	for _, name := range slices.Sorted(maps.Keys(s.c.DependsOn)) {
		if _, isEnabled := s.project.Services[name]; !isEnabled {
			continue
		}
		d, key := s.c.DependsOn[name], "Unit.Wants"
		isLink := slices.ContainsFunc(s.c.Links, func(link string) bool { return strings.HasPrefix(link+":", name+":") }) // the loader sets Restart
		hasCondition := d.Condition != types.ServiceConditionStarted
		restartsTogether := d.Restart && !isLink
		isNeeded := d.Required && (hasCondition || restartsTogether)
		hasOurNetwork := s.c.NetworkMode == types.ServicePrefix+name
		if isNeeded || hasOurNetwork {
			key = "Unit.Requires"
		}
		s.add(from("depends_on "+name), key, s.stem(name)+".service")
		s.add(from("depends_on "+name), "Unit.After", s.stem(name)+".service")
	}
}

// isAwaited reports whether another service waits for a condition of this one.
func (s service) isAwaited(condition string) bool {
	return slices.ContainsFunc(s.project.ServiceNames(), func(other string) bool {
		return s.project.Services[other].DependsOn[s.c.Name].Condition == condition
	})
}

// addLife says when the service has started, and what follows its end.
func (s service) addLife() {
	options, _ := s.c.Extensions["x-fleet"].(map[string]any)
	isJob := s.isAwaited(types.ServiceConditionCompletedSuccessfully) || podman.IsTrue(fmt.Sprint(options["Once"]))
	limit := s.addHealthCheck()
	switch {
	case isJob:
		s.add("", "Service.Type", "oneshot")
		s.add("", "Service.RemainAfterExit", "yes")
	case !s.isAwaited(types.ServiceConditionHealthy):
	case limit == 0:
		s.refuse("healthcheck", "the check is disabled, but another service waits for service_healthy")
	default:
		flag(s.file, "healthcheck", "--sdnotify", "healthy") // it follows the generator's own flag, and replaces it
		s.add("healthcheck", "Service.TimeoutStartSec", seconds(limit+timeToPull))
	}
	policy, tries, _ := strings.Cut(s.c.Restart, ":")
	switch {
	case policy == "":
		return
	case policy == "no":
		s.add("restart", "X-Fleet.Heal", "no")
		return
	case !slices.Contains([]string{"always", "unless-stopped", "on-failure"}, policy):
		s.refuse("restart", "%q is not no, always, unless-stopped or on-failure", s.c.Restart)
	case policy == "on-failure" || isJob: // systemd repeats no job that has succeeded
		s.add("restart", "Service.Restart", "on-failure")
	default:
		s.add("restart", "Service.Restart", "always")
	}
	s.add("restart", "Service.RestartSec", "3") // with a shorter delay, systemd gives up after five starts
	if tries != "" {
		s.note("restart", "the number has no effect: the service is restarted until it works")
	}
}

// timeToPull is added to the time in which a service must get healthy.
const timeToPull = 2 * time.Minute

// addHealthCheck returns the time until the check must have passed, or 0 if it is disabled. The image may have
// a check of its own, for which the defaults of Docker count.
func (s service) addHealthCheck() time.Duration {
	h := *cmp.Or(s.c.HealthCheck, &types.HealthCheckConfig{})
	if h.Disable || len(h.Test) > 0 && h.Test[0] == "NONE" {
		s.add("healthcheck", "HealthCmd", "none")
		return 0
	}
	or := func(d *types.Duration, usual time.Duration) time.Duration {
		return cmp.Or(time.Duration(*cmp.Or(d, new(types.Duration))), usual)
	}
	interval, timeout, period := or(h.Interval, 30*time.Second), or(h.Timeout, 30*time.Second), or(h.StartPeriod, 0)
	retries := cmp.Or(*cmp.Or(h.Retries, new(uint64)), 3)
	limit := period + time.Duration(retries)*(interval+timeout)
	if len(h.Test) < 2 {
		if h.Retries != nil || cmp.Or(h.Interval, h.Timeout, h.StartPeriod) != nil {
			s.note("healthcheck", "Podman keeps the times of the image's check: to change them, add test")
		}
		return limit
	}
	test := func(key string) {
		switch { // Podman 5.4 misreads a list that begins with CMD, and gives a list of one word to a shell
		case h.Test[0] != "CMD":
			s.list("healthcheck test", key, []string{"CMD-SHELL", strings.Join(h.Test[1:], " ")})
		case len(h.Test) > 2:
			s.list("healthcheck test", key, h.Test[1:])
		case len(strings.Fields(h.Test[1])) == 1:
			s.set("healthcheck test", key, "CMD "+h.Test[1])
		default:
			s.refuse("healthcheck test", "CMD needs the program and each argument as an element of the list; or use CMD-SHELL")
		}
	}
	test("HealthCmd")
	s.add("healthcheck interval", "HealthInterval", interval.String())
	s.add("healthcheck timeout", "HealthTimeout", timeout.String())
	s.add("healthcheck retries", "HealthRetries", fmt.Sprint(retries))
	if period > 0 {
		s.add("healthcheck start_period", "HealthStartPeriod", period.String())
	}
	// Docker checks more often at first. Podman's check for that never gives up, so it needs the time limit of the start.
	if early := or(h.StartInterval, 5*time.Second); period > 0 && early < interval && s.isAwaited(types.ServiceConditionHealthy) {
		test("HealthStartupCmd")
		s.add("healthcheck start_interval", "HealthStartupInterval", early.String())
		s.add("healthcheck timeout", "HealthStartupTimeout", timeout.String())
	}
	return limit
}
