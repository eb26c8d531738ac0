package compose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// addDependencies leaves the conditions to the agent, which only delays the start. Requires= would also stop this
// service with the other one, so only a shared namespace has it.
func (s service) addDependencies() {
	for _, name := range slices.Sorted(maps.Keys(s.c.DependsOn)) {
		if _, isEnabled := s.project.Services[name]; !isEnabled {
			continue
		}
		d := s.c.DependsOn[name]
		origin := from("depends_on " + name)
		isLink := slices.ContainsFunc(s.c.Links, func(link string) bool { return strings.HasPrefix(link+":", name+":") }) // the loader sets Restart
		sharesNamespace := slices.Contains([]string{s.c.NetworkMode, s.c.Ipc, s.c.Pid, s.c.Uts}, types.ServicePrefix+name)
		awaited := unit.Dependency{
			Ready:    d.Condition != types.ServiceConditionStarted,
			Optional: !d.Required,
			Restart:  d.Restart && !isLink && !sharesNamespace,
		}
		replicas := s.replicas(name)
		if !awaited.Ready { // so a new replica changes no client
			replicas = 1
		}
		if sharesNamespace {
			s.add(origin, "Unit.Requires", s.stem(name)+".service")
		}
		// After= also orders the stops. But it waits for the end of a start, which is too late for service_started.
		startsSlowly := s.isJob(name) || s.isAwaited(name, types.ServiceConditionHealthy)
		isOrdered := awaited.Ready || sharesNamespace || !startsSlowly
		for i := range replicas {
			stem := s.replicaStem(name, i+1)
			if isOrdered {
				s.add(origin, "Unit.After", stem+".service")
			}
			awaited.Unit = stem + ".container"
			s.add(origin, composefile.Section+".DependsOn", awaited.String())
		}
	}
}

// isAwaited reports whether another service waits for a condition of a service.
func (t *translator) isAwaited(name, condition string) bool {
	return slices.ContainsFunc(t.project.ServiceNames(), func(other string) bool {
		return t.project.Services[other].DependsOn[name].Condition == condition
	})
}

func (t *translator) fleetOption(service, key string) any {
	options, _ := t.project.Services[service].Extensions["x-fleet"].(map[string]any)
	return options[key]
}

func (t *translator) isOnce(name string) bool {
	return podman.IsTrue(fmt.Sprint(t.fleetOption(name, "Once")))
}

// isJob reports whether the file says that a service ends.
func (t *translator) isJob(name string) bool {
	return t.isOnce(name) || isScheduled(t.project.Services[name]) || t.isAwaited(name, types.ServiceConditionCompletedSuccessfully)
}

// isServer reports whether the file says that a service must stay up. Its end is a fault, even with exit status 0.
func (s service) isServer() bool {
	h := s.c.HealthCheck
	hasCheck := h != nil && !h.Disable && len(h.Test) > 1
	hasPorts := len(s.project.Services[s.c.Name].Ports)+len(s.c.Expose) > 0
	return hasCheck || s.isServed() || hasPorts || s.isAwaited(s.c.Name, types.ServiceConditionHealthy)
}

// isServed reports whether the service has Host or Expose in x-fleet.
func (s service) isServed() bool {
	return cmp.Or(s.fleetOption(s.c.Name, "Host"), s.fleetOption(s.c.Name, "Expose")) != nil
}

// addLife says when the service has started, and what follows its end.
func (s service) addLife() {
	limit := s.addHealthCheck()
	if isScheduled(s.c) {
		s.addScheduledLife()
		return
	}
	isJob := s.isJob(s.c.Name)
	switch {
	case isJob:
		s.add("", "Service.Type", "oneshot")
	case !s.isAwaited(s.c.Name, types.ServiceConditionHealthy):
	case limit == 0:
		s.refuse("healthcheck", "the check is disabled, but another service waits for service_healthy")
	default:
		flag(s.file, "healthcheck", "--sdnotify", "healthy") // it follows the generator's own flag, and replaces it
		s.add("healthcheck", "Service.TimeoutStartSec", "infinity")
	}
	mayHaveCheck := s.c.HealthCheck != nil || s.isAwaited(s.c.Name, types.ServiceConditionHealthy)
	if mayHaveCheck && limit > 0 {
		s.add("healthcheck", composefile.Section+".HealthyWithin", seconds(limit))
	}
	isEndless := s.addRestart(isJob)
	switch {
	case s.isOnce(s.c.Name):
		s.add("", "Service.RemainAfterExit", "yes")
	case isJob, !isEndless && !s.isServer():
		s.add("", composefile.Section+".MayEnd", "yes")
	}
}

// addRestart reports whether the service also restarts after a success.
func (s service) addRestart(isJob bool) (isEndless bool) {
	policy, number, hasNumber := strings.Cut(s.c.Restart, ":")
	retries, err := strconv.ParseUint(number, 10, 31)
	isValid := slices.Contains([]string{"", "no", "always", "unless-stopped", "on-failure"}, policy)
	if hasNumber {
		isValid = policy == "on-failure" && err == nil
	}
	switch {
	case !isValid:
		s.refuse("restart", "%q is not no, always, unless-stopped, on-failure or on-failure:NUMBER", s.c.Restart)
		return false
	case policy == "":
		return false
	case policy == "no":
		s.add("restart", "X-Fleet.Heal", "no")
		return false
	case policy == "on-failure" || isJob: // systemd repeats no job that has succeeded
		s.add("restart", "Service.Restart", "on-failure")
	default:
		s.add("restart", "Service.Restart", "always")
		isEndless = true
	}
	s.add("restart", "Service.RestartSec", "3") // with a shorter delay, systemd gives up after five starts
	if retries > 0 {
		s.add("restart", "Unit.StartLimitIntervalSec", "infinity")
		s.add("restart", "Unit.StartLimitBurst", fmt.Sprint(retries+1))
	}
	return isEndless
}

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
		s.addCheckTimes(h, nil)
		return limit
	}
	test := func(key string) {
		switch {
		case h.Test[0] == "CMD" && len(h.Test) == 2 && len(strings.Fields(h.Test[1])) != 1:
			s.refuse("healthcheck test", "CMD needs the program and each argument as an element of the list; or use CMD-SHELL")
		case !utf8.ValidString(strings.Join(h.Test, " ")):
			s.refuse("healthcheck test", "the value is not text in UTF-8")
		default:
			s.set("healthcheck test", key, composefile.HealthCmd(h.Test))
		}
	}
	test("HealthCmd")
	s.addCheckTimes(h, map[string]string{"HealthInterval": interval.String(), "HealthTimeout": timeout.String(), "HealthRetries": fmt.Sprint(retries)})
	// Docker checks more often at first. Podman's check for that never gives up, so it suits only a start that waits for it.
	if early := or(h.StartInterval, 5*time.Second); period > 0 && early < interval && s.isAwaited(s.c.Name, types.ServiceConditionHealthy) {
		test("HealthStartupCmd")
		s.add("healthcheck start_interval", "HealthStartupInterval", early.String())
		s.add("healthcheck timeout", "HealthStartupTimeout", timeout.String())
	}
	return limit
}

// addCheckTimes adds the fields that a check states, and else their defaults. A plan lets the image win over these.
func (s service) addCheckTimes(h types.HealthCheckConfig, defaults map[string]string) {
	add := func(origin from, key string, value any, isStated bool) {
		if isStated {
			s.add(origin, key, fmt.Sprint(value))
		} else if defaults[key] != "" {
			s.add(origin, key, defaults[key])
			s.defaulted = append(s.defaulted, key)
		}
	}
	addTime := func(origin from, key string, d *types.Duration) {
		value := time.Duration(*cmp.Or(d, new(types.Duration)))
		add(origin, key, value, value != 0)
	}
	retries := *cmp.Or(h.Retries, new(uint64))
	addTime("healthcheck interval", "HealthInterval", h.Interval)
	addTime("healthcheck timeout", "HealthTimeout", h.Timeout)
	add("healthcheck retries", "HealthRetries", retries, retries != 0)
	addTime("healthcheck start_period", "HealthStartPeriod", h.StartPeriod)
}
