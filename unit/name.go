package unit

import (
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/unit/internal/podman"
)

// Name is the name of a unit, such as "web@1.service". Its methods return the
// parts of a name and never fail. Their results are only meaningful for names
// that pass [CheckName].
//
//	web@1.service
//	╰┬╯ │╰──┬───╯
//	 │  │   Suffix
//	 │  Instance
//	 Prefix
type Name string

// maxNameLen is the length limit of a unit name in bytes.
const maxNameLen = 256

// systemdTypes are the unit types of systemd. noTemplates are the types that cannot have templates.
var (
	systemdTypes = []string{
		"automount", "busname", "device", "mount", "path", "scope", "service",
		"slice", "snapshot", "socket", "swap", "target", "timer",
	}
	noTemplates = []string{"automount", "busname", "device", "mount", "scope", "slice", "snapshot", "swap"}
)

func isType(suffix string) bool {
	return slices.Contains(systemdTypes, suffix) || podman.Section("."+suffix) != ""
}

// NameError is the error for an invalid unit name.
type NameError struct {
	Name   string
	Reason string
}

// Error returns the reason. It is the same text as in fleet's API.
func (e *NameError) Error() string { return e.Reason }

// CheckName returns a [*NameError] for an invalid unit name. It checks the same
// rules as fleet's API, in the same order.
func CheckName(name string) error {
	if reason := checkName(name); reason != "" {
		return &NameError{Name: name, Reason: reason}
	}
	return nil
}

func checkName(name string) (reason string) {
	if name == "" {
		return "unit name cannot be empty"
	}
	if len(name) > maxNameLen {
		return fmt.Sprintf("unit name exceeds maximum length (%d)", maxNameLen)
	}
	dot := strings.LastIndexByte(name, '.')
	if dot < 0 {
		return `unit name must contain "."`
	}
	stem, suffix := name[:dot], name[dot+1:]
	if suffix == "" {
		return `unit name cannot end in "."`
	}
	if !isType(suffix) {
		return fmt.Sprintf("invalid unit type: %q", suffix)
	}
	if strings.Contains(name, "@") && slices.Contains(noTemplates, suffix) {
		return fmt.Sprintf("invalid unit type for template: %q", suffix)
	}
	if i := strings.IndexFunc(stem, invalidInName); i >= 0 {
		return fmt.Sprintf("invalid character %q in unit name", []rune(stem[i:])[0])
	}
	if name[0] == '@' {
		return `unit name cannot start in "@"`
	}
	return ""
}

func invalidInName(r rune) bool {
	switch {
	case '0' <= r && r <= '9', 'a' <= r && r <= 'z', 'A' <= r && r <= 'Z':
		return false
	}
	return !strings.ContainsRune(`:-_.\@`, r)
}

// Mangle completes a name that a user typed: it appends ".service" unless the
// name already ends in a unit type.
func Mangle(name string) string {
	if isType(strings.TrimPrefix(Name(name).Suffix(), ".")) {
		return name
	}
	return name + ".service"
}

// Suffix returns the unit type with its dot: ".service".
func (n Name) Suffix() string {
	if i := strings.LastIndexByte(string(n), '.'); i >= 0 {
		return string(n[i:])
	}
	return ""
}

// IsQuadlet reports whether the name is that of a Quadlet file, such as
// "web.container".
func (n Name) IsQuadlet() bool { return n.QuadletSection() != "" }

// QuadletSection returns the section with Podman's settings in a Quadlet file:
// "Container" for "web.container". It is empty for other units.
func (n Name) QuadletSection() string { return podman.Section(n.Suffix()) }

// Stem returns the name without its suffix: "web@1".
func (n Name) Stem() string { return strings.TrimSuffix(string(n), n.Suffix()) }

// Prefix returns the part before the first "@", or else before the suffix: "web" for both
// "web@1.service" and "web.service".
func (n Name) Prefix() string {
	prefix, _, _ := strings.Cut(n.Stem(), "@")
	return prefix
}

// Instance returns the part between the first "@" and the suffix: "1" for "web@1.service". It is
// empty for templates and for names without "@".
func (n Name) Instance() string {
	_, instance, _ := strings.Cut(n.Stem(), "@")
	return instance
}

// IsTemplate reports whether the name is a template, such as "web@.service". A
// template can be stored but not started.
func (n Name) IsTemplate() bool { return strings.Contains(n.Stem(), "@") && n.Instance() == "" }

// Template returns the template of an instance: "web@.service". It is empty for
// other names.
func (n Name) Template() string {
	if n.Instance() == "" {
		return ""
	}
	return n.Prefix() + "@" + n.Suffix()
}

// Expand replaces the specifiers that fleet supports in [X-Fleet]: %n is the
// name, %N the stem, %p the prefix and %i the instance. It leaves all other
// text unchanged, including "%%".
func (n Name) Expand(s string) string {
	if !strings.Contains(s, "%") {
		return s
	}
	return strings.NewReplacer(
		"%n", string(n), "%N", n.Stem(), "%p", n.Prefix(), "%i", n.Instance(),
	).Replace(s)
}

// CheckNewName is like CheckName, but also refuses a name that is too long for the files of a machine.
func CheckNewName(name string) error {
	limit := 255
	if Name(name).IsQuadlet() {
		limit -= len("-network.service") - len(".network")
	}
	if err := CheckName(name); err != nil || len(name) <= limit {
		return err
	}
	return &NameError{Name: name, Reason: fmt.Sprintf("unit name exceeds maximum length (%d)", limit)}
}
