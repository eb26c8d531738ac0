package podman

import (
	"fmt"
	"strconv"
	"strings"
)

// Publish is a value of PublishPort=: [[ADDRESS:][HOST]:]CONTAINER[/PROTOCOL]. Each part is as written, and may be empty.
type Publish struct {
	Address         string
	Host, Container string // a port, or a range FIRST-LAST
	Protocol        string
}

// ParsePublish splits a value of PublishPort=. Podman reports errors.
func ParsePublish(text string) (p Publish) {
	text = strings.Trim(text, `"`)
	if i := strings.LastIndexByte(text, ':'); i >= 0 {
		p.Host = text[:i]
		text = text[i+1:]
	}
	if i := strings.LastIndexByte(p.Host, ':'); i >= 0 {
		p.Address = p.Host[:i]
		p.Host = p.Host[i+1:]
	}
	p.Container, p.Protocol, _ = strings.Cut(text, "/")
	return p
}

// String returns the value of PublishPort=.
func (p Publish) String() string {
	text := p.Container
	if p.Protocol != "" {
		text += "/" + p.Protocol
	}
	switch {
	case p.Address != "":
		return p.Address + ":" + p.Host + ":" + text
	case p.Host != "":
		return p.Host + ":" + text
	}
	return text
}

// Mapping is one port of a Publish. Host is 0 if Podman chooses it.
type Mapping struct{ Host, Container uint16 }

// Mappings returns the ports in ascending order. It returns none if the container's port is invalid.
func (p Publish) Mappings() (all []Mapping) {
	onHost := PortRange(p.Host)
	for i, port := range PortRange(p.Container) {
		m := Mapping{Container: port}
		if i < len(onHost) {
			m.Host = onHost[i]
		}
		all = append(all, m)
	}
	return all
}

// Only returns the Publish of some consecutive Mappings.
func (p Publish) Only(some []Mapping) Publish {
	first, last := some[0], some[len(some)-1]
	p.Container = formatRange(first.Container, last.Container)
	p.Host = formatRange(first.Host, last.Host)
	return p
}

func formatRange(first, last uint16) string {
	switch first {
	case 0:
		return ""
	case last:
		return fmt.Sprint(first)
	}
	return fmt.Sprint(first, "-", last)
}

// PortRange returns the ports of FIRST[-LAST], or none for an invalid text.
func PortRange(text string) (all []uint16) {
	firstText, lastText, isRange := strings.Cut(text, "-")
	if !isRange {
		lastText = firstText
	}
	first, errFirst := strconv.ParseUint(firstText, 10, 16)
	last, errLast := strconv.ParseUint(lastText, 10, 16)
	if errFirst != nil || errLast != nil || first == 0 {
		return nil
	}
	for n := first; n <= last; n++ {
		all = append(all, uint16(n))
	}
	return all
}

// Published returns the values of PublishPort= of a part, also those in PodmanArgs=.
func (p Part) Published() []string { return p.All("PublishPort", "--publish", "-p") }

// WithPublished returns the options of a part with other values of PublishPort=.
func (p Part) WithPublished(values []string) []Option {
	p.Options = p.Without("PublishPort", "--publish", "-p")
	for _, value := range values {
		p.Options = p.With("PublishPort", value)
	}
	return p.Options
}
