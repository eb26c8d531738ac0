package compose

import (
	"cmp"
	"fmt"
)

// Each replica is a unit of its own. The first has the names of a service without replicas, so that another number
// of replicas neither renames it nor takes its data:
//
//	shop-web.container      the container shop-web-1
//	shop-web@2.container    the container shop-web-2

// stems returns "shop-web", "shop-web@2" and so on, for each replica of a service.
func (t *translator) stems(service string) []string {
	all := []string{t.stem(service)}
	c := t.project.Services[service]
	for n := 2; n <= c.GetScale(); n++ {
		all = append(all, fmt.Sprint(t.stem(service), "@", n))
	}
	return all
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
