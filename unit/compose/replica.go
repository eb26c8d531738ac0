package compose

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/strakeproject/strake/internal/container/composefile"
)

// Each replica is a unit of its own. The first has the names of a service without replicas, so that another number
// of replicas neither renames it nor takes its data:
//
//	shop-web.container      the container shop-web-1
//	shop-web@2.container    the container shop-web-2

// replicaStem returns "shop-web" for the first replica of a service, and "shop-web@2" for the second.
func (t *translator) replicaStem(service string, replica int) string {
	if replica == 1 {
		return t.stem(service)
	}
	return fmt.Sprint(t.stem(service), "@", replica)
}

func (t *translator) replicas(service string) int {
	c := t.project.Services[service]
	return c.GetScale()
}

// checkSize refuses a project with too many units. It names the service with the most replicas.
func (t *translator) checkSize() error {
	names := t.project.ServiceNames()
	units := 0
	for _, name := range names {
		units += t.replicas(name)
		if isScheduled(t.project.Services[name]) {
			units++ // its timer
		}
	}
	if units <= composefile.MaxUnits {
		return nil
	}
	largest := slices.MaxFunc(names, func(a, b string) int { return cmp.Compare(t.replicas(a), t.replicas(b)) })
	at := []string{"services", largest, replicasKey(t.project.Services[largest])}
	const text = "the project would have %d units, and the limit is %d: lower the replicas, or split the project"
	return t.faultAtKey(at, fmt.Errorf(text, units, composefile.MaxUnits))
}

// container returns the name of the container of this replica.
func (s service) container() string {
	return cmp.Or(s.c.ContainerName, fmt.Sprint(s.stem(s.c.Name), "-", s.replica))
}

// replicaKey returns "web" for the first replica, and "web.2" for the second. It names what a replica has for itself.
func (s service) replicaKey() string {
	if s.replica > 1 {
		return fmt.Sprint(s.c.Name, ".", s.replica)
	}
	return s.c.Name
}

// maxReplicas is the largest number of replicas of a service.
const maxReplicas = 1000

func replicasKey(c types.ServiceConfig) string {
	if c.Scale != nil {
		return "scale"
	}
	return "deploy"
}

// addReplicaRules makes the replicas one group for rollouts and placement. The others join the default group of the
// first, so that its file does not change with their number.
func (s service) addReplicaRules() {
	if hasSeveral(s.c) {
		s.refuseFixedAddresses()
	}
	if s.replica == 1 {
		return
	}
	origin, first := from(replicasKey(s.c)), s.stem(s.c.Name)+".container"
	s.set(origin, composefile.Section+".Replica", strconv.Itoa(s.replica))
	s.add(origin, "X-Fleet.SpreadGroup", first)
	switch {
	case s.isSpread():
		s.add(origin, "X-Fleet.SoftConflicts", first+" "+s.stem(s.c.Name)+"@*")
	case !slices.ContainsFunc(s.project.NetworkNames(), func(key string) bool { return bool(s.project.Networks[key].External) }):
		s.note(origin, "all replicas run on one machine: to spread them, give the networks driver: overlay")
	}
}

func (s service) refuseFixedAddresses() {
	for _, key := range s.c.NetworksByPriority() {
		if n := s.c.Networks[key]; n != nil && n.Ipv4Address+n.Ipv6Address+n.MacAddress != "" && s.c.GetScale() > 1 {
			s.refuse(from("networks "+key), "replicas cannot share an address: remove it, and use the name of the service")
		}
	}
}

// isBalanced reports whether a port leads to all replicas, on each machine, as in the routing mesh of Swarm.
func isBalanced(c types.ServiceConfig, p types.ServicePortConfig) bool {
	port, err := strconv.ParseUint(p.Published, 10, 16)
	isOpen := p.HostIP == "" || p.HostIP == "0.0.0.0"
	isMesh := p.Mode != "host" && p.Protocol == "tcp" && c.NetworkMode != "host"
	return c.GetScale() > 1 && err == nil && port > 0 && isOpen && isMesh
}

// holdsPort reports whether all replicas want the same port of their machine.
func holdsPort(c types.ServiceConfig, p types.ServicePortConfig) bool {
	isFixed := cmp.Or(p.Published, "0") != "0" && !strings.Contains(p.Published, "-")
	return isFixed && !isBalanced(c, p)
}

// ownPort returns the port of the machine that stands for a balanced port in one replica. It lies below the ports of
// outgoing connections. No two services have the same balanced port, so their own ports rarely meet, and then the
// scheduler parts the two.
func (s service) ownPort(published string) string {
	port, _ := strconv.Atoi(published) // isBalanced has checked it
	return strconv.Itoa(21000 + port*101%9973 + s.replica)
}

// replicaPorts returns the ports that this replica publishes, and exposes the balanced ones.
func (s service) replicaPorts() []types.ServicePortConfig {
	ports := slices.Clone(s.c.Ports)
	for i, p := range ports {
		var first, last int
		_, errRange := fmt.Sscanf(p.Published, "%d-%d", &first, &last)
		switch {
		case s.c.GetScale() == 1:
			s.warnAboutMesh(p)
		case isBalanced(s.c, p):
			ports[i].Published = s.ownPort(p.Published)
			s.add("ports", "X-Fleet.Expose", p.Published+":"+ports[i].Published)
		case errRange == nil && last-first+1 < s.c.GetScale():
			s.refuse("ports", "%s has fewer ports than the service has replicas", p.Published)
			ports[i].Published = ""
		case errRange == nil:
			ports[i].Published = strconv.Itoa(first + s.replica - 1)
		case holdsPort(s.c, p):
			s.note("ports", "each replica needs a machine of its own, and only those machines answer at %s/%s", p.Published, p.Protocol)
		}
	}
	return ports
}

// warnAboutMesh names a port that all machines would have in a Swarm.
func (s service) warnAboutMesh(p types.ServicePortConfig) {
	isIngress := p.Mode != "host" && p.HostIP == "" && holdsPort(s.c, p)
	if isForSwarm(s.c) && !isGlobal(s.c) && isIngress && !s.isServed() {
		s.note("ports", "with one replica, only its machine answers at its ports: for one address, add Host or Expose to x-fleet")
	}
}

// routeTarget matches a word of Host= or Expose= that ends in a target.
var routeTarget = map[string]*regexp.Regexp{
	"Host":   regexp.MustCompile(`(:)(\d+)\b`),
	"Expose": regexp.MustCompile(`((?:^|[\s:])\d+:)(\d+)\b`),
}

// withOwnPorts returns the value of an option of x-fleet in which the targets are the ports of this replica.
func (s service) withOwnPorts(option, value string) string {
	target := routeTarget[option]
	if target == nil {
		return value
	}
	return target.ReplaceAllStringFunc(value, func(text string) string {
		m, c := target.FindStringSubmatch(text), s.project.Services[s.c.Name]
		if slices.ContainsFunc(c.Ports, func(p types.ServicePortConfig) bool { return p.Published == m[2] && isBalanced(c, p) }) {
			return m[1] + s.ownPort(m[2])
		}
		return text
	})
}
