package compose

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/compose-spec/compose-go/v2/types"
)

// This file maps the key deploy, which a stack of Docker Swarm uses, to the scheduler.

// The values of deploy.mode.
const (
	modeReplicated = "replicated"
	modeGlobal     = "global"
	modeJob        = "replicated-job"
)

func deployOf(c types.ServiceConfig) types.DeployConfig {
	return *cmp.Or(c.Deploy, &types.DeployConfig{})
}

func isGlobal(c types.ServiceConfig) bool { return deployOf(c).Mode == modeGlobal }

// hasSeveral reports whether a service can have more than one container.
func hasSeveral(c types.ServiceConfig) bool { return isGlobal(c) || c.GetScale() > 1 }

// isForSwarm reports whether a service has a key that only Swarm reads.
func isForSwarm(c types.ServiceConfig) bool {
	d := deployOf(c)
	isPlaced := len(d.Placement.Constraints)+len(d.Placement.Preferences) > 0 || d.Placement.MaxReplicas > 0
	hasRollout := d.UpdateConfig != nil || d.RollbackConfig != nil
	return isGlobal(c) || isPlaced || hasRollout || len(d.Labels) > 0 || d.EndpointMode != ""
}

// isStack reports whether the project is written for Swarm.
func (t *translator) isStack() bool {
	return t.isSpread() || slices.ContainsFunc(slices.Collect(maps.Values(t.project.Services)), func(c types.ServiceConfig) bool {
		return isForSwarm(t.withoutOrderOfSite(c))
	})
}

// withoutOrderOfSite drops an update_config that only chooses the order of a site. That choice must change no other service.
func (t *translator) withoutOrderOfSite(c types.ServiceConfig) types.ServiceConfig {
	d := deployOf(c)
	if d.UpdateConfig != nil && t.fleetOption(c.Name, "Host") != nil && reflect.DeepEqual(*d.UpdateConfig, types.UpdateConfig{Order: d.UpdateConfig.Order}) {
		d.UpdateConfig = nil
		c.Deploy = &d
	}
	return c
}

// normalizeStack rewrites the keys of deploy that have an equal in a plain Compose file.
func (t *translator) normalizeStack() {
	spreading := ""
	for _, name := range t.project.ServiceNames() {
		c := t.project.Services[name]
		t.normalizeMode(&c)
		t.normalizeRestart(&c)
		t.warnAboutSwarmProvider(c)
		labels := types.Labels{}
		maps.Copy(labels, deployOf(c).Labels)
		maps.Copy(labels, c.Labels)
		c.Labels = labels
		t.project.Services[name] = c
		if spreading == "" && needsOwnMachines(c) {
			spreading = name
		}
	}
	if spreading != "" {
		t.spreadNetworks(spreading)
	}
}

func (t *translator) normalizeMode(c *types.ServiceConfig) {
	at := []string{"services", c.Name, "deploy", "mode"}
	switch mode := deployOf(*c).Mode; mode {
	case "", modeReplicated:
	case modeGlobal:
		if c.GetScale() > 1 {
			t.fail(at, "a global service has one container on each machine, and no replicas")
		}
	case modeJob:
		c.Restart = cmp.Or(c.Restart, "on-failure")
		options := map[string]any{"Once": true}
		own, _ := c.Extensions["x-fleet"].(map[string]any)
		maps.Copy(options, own)
		c.Extensions = maps.Collect(maps.All(c.Extensions))
		c.Extensions["x-fleet"] = options
	default:
		t.fail(at, "%q is not replicated, global or replicated-job", mode)
	}
	if c.GetScale() > maxReplicas {
		t.fail([]string{"services", c.Name, replicasKey(*c)}, "a service can have at most %d replicas", maxReplicas)
		c.SetScale(1)
	}
}

// normalizeRestart lets restart_policy win over restart, as Compose does. Swarm restarts a service by default.
func (t *translator) normalizeRestart(c *types.ServiceConfig) {
	policy := deployOf(*c).RestartPolicy
	if policy == nil {
		if c.Restart == "" && isForSwarm(*c) && !isScheduled(*c) {
			c.Restart = "always"
		}
		return
	}
	switch policy.Condition {
	case "", "any", "always", "unless-stopped":
		c.Restart = "always"
	case "on-failure", "on_failure":
		c.Restart = "on-failure"
	case "none", "no":
		c.Restart = "no"
	default:
		t.fail([]string{"services", c.Name, "deploy", "restart_policy", "condition"}, "%q is not any, on-failure or none", policy.Condition)
	}
	switch attempts := *cmp.Or(policy.MaxAttempts, new(uint64)); {
	case attempts == 0:
	case c.Restart == "on-failure":
		c.Restart += fmt.Sprint(":", attempts)
	case c.Restart == "always":
		t.warn([]string{"services", c.Name, "deploy", "restart_policy", "max_attempts"}, "it has no effect: the service is always restarted")
	}
}

var swarmProvider = lazy.Regexp(`(?i)providers[._](swarm|docker[._]swarmmode($|=true))`)

func (t *translator) warnAboutSwarmProvider(c types.ServiceConfig) {
	const advice = "give each site Host in x-fleet, which needs no Traefik; or use Traefik's Docker provider, which sees the containers of one machine"
	if slices.ContainsFunc(c.Command, swarmProvider().MatchString) {
		t.warn([]string{"services", c.Name, "command"}, "Traefik's Swarm provider finds no services here: %s", advice)
	}
	for name, value := range c.Environment.ToMapping() {
		if swarmProvider().MatchString(name + "=" + value) {
			t.warn([]string{"services", c.Name, "environment"}, "Traefik's Swarm provider finds no services here: %s", advice)
		}
	}
	for name := range deployOf(c).Labels {
		if strings.HasPrefix(name, "traefik.") {
			t.warn([]string{"services", c.Name, "deploy", "labels"}, "the container gets the labels, but Traefik's Swarm provider cannot read them: %s", advice)
		}
	}
}

// needsOwnMachines reports whether a service may be unable to run on the one machine of its project.
func needsOwnMachines(c types.ServiceConfig) bool {
	placement := deployOf(c).Placement
	isLimited := slices.ContainsFunc(placement.Constraints, func(text string) bool {
		condition, _ := conditionOf(text) // addPlacement reports the error
		return condition != ""
	})
	areApart := placement.MaxReplicas > 0 || len(placement.Preferences) > 0 || slices.ContainsFunc(c.Ports, func(p types.ServicePortConfig) bool {
		return holdsPort(c, p)
	})
	return isGlobal(c) || isLimited || c.GetScale() > 1 && areApart
}

// spreadNetworks gives the networks without a driver the default of Swarm. For an external network, that counts only
// if the cluster does not have it yet.
func (t *translator) spreadNetworks(service string) {
	for _, key := range t.project.NetworkNames() {
		switch n := t.project.Networks[key]; {
		case n.Driver != "", bool(n.External) && t.hasFixedAddress(key):
		case n.Internal || len(n.Ipam.Config) > 0:
			t.warn([]string{"networks", key}, "with internal or ipam, the network joins only the containers of one machine, but the service %s may need others", service)
		default:
			n.Driver = "overlay"
			t.project.Networks[key] = n
		}
	}
}

// addDeploy comes before the options of x-fleet, so that these win.
func (s service) addDeploy() {
	d := deployOf(s.c)
	if isGlobal(s.c) {
		s.add("deploy mode", "X-Fleet.Global", "yes")
	}
	s.addPlacement(d.Placement)
	s.addRollout(d)
	if d.RestartPolicy != nil && d.RestartPolicy.Delay != nil {
		s.lengthenRestartDelay(time.Duration(*d.RestartPolicy.Delay))
	}
	switch d.EndpointMode {
	case "", "dnsrr":
	case "vip":
		if hasSeveral(s.c) {
			s.note("deploy endpoint_mode", "the service has no virtual address: its name gives the addresses of all containers, as with dnsrr")
		}
	default:
		s.refuse("deploy endpoint_mode", "%q is not vip or dnsrr", d.EndpointMode)
	}
}

// lengthenRestartDelay keeps a longer delay of addLife, without which systemd would give up.
func (s service) lengthenRestartDelay(delay time.Duration) {
	for i, line := range s.settings {
		if present, err := strconv.Atoi(line.value); line.key == "RestartSec" && err == nil {
			s.settings[i].value = seconds(max(delay, time.Duration(present)*time.Second))
		}
	}
}

func (s service) addPlacement(p types.Placement) {
	const origin = from("deploy placement constraints")
	for _, text := range p.Constraints {
		switch condition, err := conditionOf(text); {
		case err != nil:
			s.refuse(origin, "%v", err)
		case condition != "":
			s.add(origin, "X-Fleet.Require", strings.ReplaceAll(condition, "%", "%%"))
		case strings.Contains(strings.ToLower(text), "node.role"):
			s.note(origin, "node.role has no effect, because machines have no roles: to choose machines, use node.hostname or node.labels")
		}
	}
	if s.c.GetScale() == 1 {
		return
	}
	var keys []string
	for _, preference := range p.Preferences {
		key := preference.Spread
		if strings.EqualFold(key, "node.id") {
			key = "node.hostname"
		}
		if label := machineLabel(key); plainWord().MatchString(label) && !strings.Contains(label, "/") {
			keys = append(keys, label)
		} else {
			s.note("deploy placement preferences", "%q has no effect: name a label such as node.labels.zone", preference.Spread)
		}
	}
	if keys != nil {
		s.add("deploy placement preferences", "X-Fleet.Spread", strings.Join(keys, "/"))
	}
	if p.MaxReplicas > 0 {
		s.add("deploy placement max_replicas_per_node", "X-Fleet.MaxPerMachine", fmt.Sprint(p.MaxReplicas))
	}
}

var (
	constraintText = lazy.Regexp(`^\s*([^\s=!]+)\s*(==|!=)\s*([^"\\=]*[^"\\=\s])\s*$`)
	plainWord      = lazy.Regexp(`^[\w./:@+-]+$`)
)

// conditionOf returns a constraint of Swarm as a condition of Require=, or "" if all machines meet it.
func conditionOf(constraint string) (string, error) {
	m := constraintText().FindStringSubmatch(constraint)
	if m == nil {
		return "", fmt.Errorf("%q is not KEY==VALUE or KEY!=VALUE", constraint)
	}
	key, value := m[1], m[3]
	operator := strings.Replace(m[2], "==", "=", 1)
	switch strings.ToLower(key) {
	case "node.role":
		return "", nil
	case "node.platform.os":
		if strings.EqualFold(value, "linux") != (operator == "=") {
			return "", fmt.Errorf("no machine meets %s: all run Linux", constraint)
		}
		return "", nil
	case "node.platform.arch":
		value = architecture(value)
	}
	label := machineLabel(key)
	if !plainWord().MatchString(label) {
		return "", fmt.Errorf("machines have no %s: use node.hostname, node.platform.arch or node.labels", key)
	}
	if !plainWord().MatchString(value) {
		value = `"` + value + `"`
	}
	return label + operator + value, nil
}

// machineLabel returns the label of a machine for a property of a node of Swarm, or "".
func machineLabel(key string) string {
	for _, prefix := range []string{"node.labels.", "engine.labels."} {
		if label, ok := strings.CutPrefix(key, prefix); ok {
			return label
		}
	}
	return map[string]string{"node.hostname": "hostname", "node.platform.arch": "arch"}[strings.ToLower(key)]
}

func (s service) addRollout(d types.DeployConfig) {
	if d.RollbackConfig != nil {
		s.note("deploy rollback_config", "it has no effect: a rollback has the settings of an update")
	}
	u := d.UpdateConfig
	if u == nil {
		return
	}
	// The cluster watches a container before it replaces the next, so that time also stands for the delay.
	watch := time.Duration(u.Monitor)
	if hasSeveral(s.c) {
		watch = max(watch, time.Duration(u.Delay))
	}
	if watch > 0 {
		s.add("deploy update_config", "X-Fleet.HealthGrace", seconds(watch)+"s")
	}
	if u.Parallelism != nil && hasSeveral(s.c) {
		count := min(cmp.Or(*u.Parallelism, maxReplicas), maxReplicas) // 0 means all at once
		s.add("deploy update_config parallelism", "X-Fleet.MaxUnavailable", fmt.Sprint(count))
	}
	if u.FailureAction != "" && u.FailureAction != "rollback" || u.MaxFailureRatio > 0 {
		s.note("deploy update_config", "an update ends at its first failure, and the container that has failed goes back to the previous version")
	}
	switch {
	case u.Order == "", s.isServed() && hasSeveral(s.c): // the other replicas serve meanwhile
	case s.isServed():
		s.add("deploy update_config order", "X-Fleet.UpdateOrder", u.Order)
	case u.Order == "start-first":
		s.note("deploy update_config order", "a new container starts first only if it has Host or Expose in x-fleet")
	}
}

var swarmTemplate = lazy.Regexp(`\{\{\s*\.((?:Service|Node|Task)\.\w+)\s*\}\}`)

// fillTemplates replaces the templates that Swarm knows in a host name and in variables, such as {{.Node.Hostname}}.
func (s service) fillTemplates() {
	name := s.project.Name + "_" + s.c.Name
	values := map[string]string{
		"Service.Name": name, "Task.Name": s.container(), "Task.Slot": strconv.Itoa(s.replica), "Node.Hostname": "%H", "Node.ID": "%m",
	}
	for i, line := range s.settings {
		if line.key != "HostName" && line.key != "Environment" {
			continue
		}
		s.settings[i].value = swarmTemplate().ReplaceAllStringFunc(line.value, func(text string) string {
			value := values[swarmTemplate().FindStringSubmatch(text)[1]]
			if value == "" {
				s.file.warn(slices.Concat(s.origin, line.origin), "%s has no equal here, so the container gets %s", text, s.container())
			}
			return cmp.Or(value, s.container())
		})
	}
}
