package unit

import (
	"cmp"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/usertext"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// fleetSection is the name of the section with the placement options. systemd
// ignores all sections whose name begins with "X-".
const fleetSection = "X-Fleet"

// Options are the placement options of a unit. They come from the [X-Fleet]
// section, except Limits. A unit with zero Options can run on any machine.
type Options struct {
	// MachineID restricts the unit to one machine. It is the full machine ID or
	// its first 8 characters.
	MachineID string
	// MachineOf are names of other units. This unit must run on the same machine
	// as all of them.
	MachineOf []string
	// MachineMetadata restricts the unit to machines with certain metadata. It
	// maps each required key to its allowed values.
	MachineMetadata map[string][]string
	// Conflicts are patterns for unit names, as in path.Match. This unit never
	// runs on the same machine as a unit whose name matches.
	Conflicts []string
	// Replaces are also patterns for unit names. This unit can take the machine
	// of a unit whose name matches. The other unit then moves to another machine.
	Replaces []string
	// Global is true if the unit runs on every machine that meets its
	// constraints.
	Global bool

	// fleet 1.0 does not have the options below and ignores them.

	// Request are the resources to reserve on the machine.
	Request Resources
	// Limits are the resource limits in systemd's settings, such as CPUQuota and
	// MemoryMax. The scheduler can use them to estimate what the unit needs if
	// Request is zero.
	Limits Resources
	// Ports are the ports to reserve on the machine. DynamicPorts is the number
	// of free ports that the scheduler assigns in addition.
	Ports        []Port
	DynamicPorts int
	// Priority is a number from -1000 to 1000. Units with a higher priority are
	// placed first.
	Priority int
	// A NotPreemptible unit is never moved to make room for another unit. A NotMovable unit stays
	// when its machine is drained; it moves only to make room for a unit of higher priority.
	NotPreemptible, NotMovable bool
	// NoHeal keeps the cluster from restarting or moving the unit when it fails.
	NoHeal bool
	// Once lets a job run at most once in the cluster for each version of its file.
	Once bool
	// Spread are metadata keys, widest first, for example zone and rack. The
	// scheduler spreads the units of SpreadGroup evenly over the zones, and then
	// over the racks of each zone.
	Spread []string
	// MaxSkew limits how many more units one zone can have than another. 0 means
	// no limit; the units are still spread as evenly as possible.
	MaxSkew int
	// SpreadGroup is the name of the unit's group. If it is empty, the group
	// consists of all instances of the unit's template.
	SpreadGroup string
	// MaxPerMachine limits how many units of SpreadGroup run on one machine. 0
	// means no limit.
	MaxPerMachine int
	// SoftConflicts are patterns as in Conflicts. The unit avoids machines with
	// matching units, but runs there if no other machine is possible.
	SoftConflicts []string
	// Require are conditions that the machine's metadata must meet. Prefer are
	// conditions that it should meet if possible.
	Require []Condition
	Prefer  []Preference
	// PinFirst binds the unit to the first machine on which it is placed.
	PinFirst bool
	// LocalVolume explains why PinFirst was set automatically: it names a container's volume or
	// host directory whose data exists on only one machine. It is empty if the file sets Pin=.
	LocalVolume string
	// Secrets are the names of the secrets that the unit gets as systemd credentials.
	Secrets []string
	// Store says whether the unit's containers may use the store of the cluster.
	Store StoreAccess

	// MaxUnavailable is how many units of SpreadGroup may be unavailable while the
	// cluster replaces their files. For a global unit it counts machines. 0 means 1.
	MaxUnavailable int
	// HealthCheck is an http or https URL, or a shell command. The unit is healthy
	// if the URL returns a status from 200 to 299, or if the command succeeds.
	HealthCheck string
	// ImageCheck gives a container without HealthCmd= the HEALTHCHECK of its image, also where Podman would drop it.
	ImageCheck bool
	// When its file is replaced, a unit must become healthy within HealthTimeout (0 means 2 min)
	// and stay healthy for HealthGrace (0 means 5 s). Otherwise the file is rolled back.
	HealthTimeout, HealthGrace time.Duration

	// AtMostOnce is the TTL of the lease without which the unit does not run. 0 means that it needs none.
	AtMostOnce time.Duration
	// Routes are the values of Expose= and Host=. A unit that has some is "served".
	Routes []Route
	// AllowFrom are the networks whose clients may reach the ports of Expose=. If it is empty, all may.
	AllowFrom []netip.Prefix
	// DrainTimeout is the longest wait for open connections before a served unit stops.
	DrainTimeout time.Duration
	// UpdateOrder says whether the new file of a served unit starts before the old one stops. "" leaves that to the cluster.
	UpdateOrder UpdateOrder
	// Admit are the applications whose containers may reach the private ports, beside the machines and the containers
	// of the unit's own application and networks. See [AdmitOwn] and [AdmitAll]. If it is empty, all containers may.
	Admit []string
	// PrivatePorts are the published ports that a machine does not open at a public address. With PrivatePorts=yes,
	// these are the ports without an address that Host= serves, or that have the number of a common database.
	PrivatePorts []ContainerPort

	// Copies is the number of machines that have the volumes of the unit's group. 1 gives only backups.
	Copies int
	// Failover is how long the machine of the data must be lost before the group starts from a copy. 0 means never.
	Failover time.Duration
	// NoCopies is true for Copies=0: the volumes that the unit writes get no backups, and stay outside the pool.
	NoCopies bool
	// AutoPool is true for Pool=auto: the own volumes of the unit enter the pool if its machine has a suitable one. With
	// NoPool they leave it.
	AutoPool, NoPool bool
	// Backup and NoBackup are the outside folders that get backups, and those that get none. See [Options.AsksFor].
	Backup, NoBackup []string
}

// Condition is a condition on machine metadata. Package schedule/constraint
// parses the text.
type Condition struct {
	Text string
	Line int // line number in the unit file; 0 if unknown
}

// Preference is a condition with a weight from -100 to 100.
type Preference struct {
	Weight int
	Condition
}

// Port is a TCP or UDP port of a machine.
type Port struct {
	Number uint16
	UDP    bool
}

// String returns "80" or "53/udp".
func (p Port) String() string {
	if p.UDP {
		return fmt.Sprintf("%d/udp", p.Number)
	}
	return fmt.Sprint(p.Number)
}

// Warning describes an option that has no effect or is probably a mistake. The
// unit can still run.
type Warning struct {
	Key  string
	Line int // line number in the unit file; 0 if unknown
	Text string
}

// OptionError describes an invalid option.
type OptionError struct {
	Key string
	// Line is the line number in the unit file; 0 if unknown. It is also 0 for
	// errors that fleet 1.0 reports, so that their text is the same as in fleet.
	Line   int
	Reason string
}

// Error returns the reason, with the line number if it is known.
func (e *OptionError) Error() string {
	if e.Line == 0 {
		return e.Reason
	}
	return fmt.Sprintf("line %d: %s", e.Line, e.Reason)
}

// Limits and defaults of the numbers in options.
const (
	maxPriority   = 1000
	maxWeight     = 100
	maxCount      = 1<<16 - 1
	defaultWeight = 50
)

// Each list contains the aliases of one fleet option. If a file uses several aliases, their values
// are collected in the order of the list.
var (
	machineIDKeys = []string{"MachineID", "X-ConditionMachineID", "X-ConditionMachineBootID"}
	machineOfKeys = []string{"X-ConditionMachineOf", "MachineOf"}
	metadataKeys  = []string{"X-ConditionMachineMetadata", "MachineMetadata"}
	conflictsKeys = []string{"X-Conflicts", "Conflicts"}
	replacesKeys  = []string{"Replaces"}
	globalKeys    = []string{"Global"}
)

// CheckLevel returns an [*OptionError] if the [X-Fleet] section has an option that is newer than the
// given cluster level. Some machines of such a cluster would ignore the option. At each level it refuses
// an invalid own image, which all machines would ignore, and the lines of [File.CheckText].
func CheckLevel(f *File, level int) error {
	r := optionReader{file: f}
	for _, option := range newOptions {
		if option.level > level {
			for _, v := range r.values([]string{option.key}) {
				r.fail(v, "needs cluster level %d, and the cluster has %d: upgrade all machines first", option.level, level)
			}
		}
	}
	if r.err != nil {
		return r.err
	}
	return cmp.Or(f.CheckText(), checkOwnImages(f))
}

// ParseOptions parses and checks the [X-Fleet] section of a unit file. It also
// reads the resource limits from the section of the unit's type, such as
// [Service]. Option names are case-sensitive.
//
// How values are read:
//
//   - A value that begins and ends with a quote is a list: it is split at spaces
//     outside quotes. Any other value is not split and keeps its quotes.
//   - Conflicts, SoftConflicts, Resources and Ports are always split at white space.
//   - If an option with a single value occurs several times, the last one counts.
//     For MachineID the first one counts, as in fleet.
//   - Specifiers are expanded first, see [Name.Expand]. In a template they have no
//     value yet, so ParseOptions does not check values that contain them.
//
// ParseOptions returns an [*OptionError] in these cases: two options exclude
// each other, a hard constraint has an empty value, or an option that is new
// since fleet 1.0 has an invalid value. Unknown options, and invalid values
// that fleet ignores, only cause warnings. So does an invalid AllowFrom=, because
// a stored unit may be older than this option. The registry refuses it in a new file.
func ParseOptions(name string, f *File) (Options, []Warning, error) {
	r := optionReader{name: Name(name), file: f}
	r.checkKeys()
	var o Options
	if ids := r.constraint(machineIDKeys); len(ids) > 0 {
		o.MachineID = ids[0]
	}
	o.MachineOf = r.constraint(machineOfKeys)
	o.MachineMetadata = r.metadata()
	o.Conflicts = r.fields(conflictsKeys)
	o.Replaces = texts(r.nonEmpty(replacesKeys))
	o.Global = r.boolean(globalKeys)
	if err := o.checkFleetRules(); err != nil {
		return Options{}, r.warnings, err
	}
	o.Limits = r.limits()
	for _, option := range newOptions {
		if option.read != nil {
			option.read(&r, &o)
		}
	}
	r.checkNewRules(o)
	if r.err != nil {
		return Options{}, r.warnings, r.err
	}
	return o, r.warnings, nil
}

// checkFleetRules returns an error if two of fleet's options exclude each
// other. It checks the options in fleet's order, so it reports the same error
// as fleet.
func (o Options) checkFleetRules() *OptionError {
	for _, with := range []struct {
		verb     string
		patterns []string
	}{{"conflict", o.Conflicts}, {"replace", o.Replaces}} {
		for _, peer := range o.MachineOf {
			if i := slices.IndexFunc(with.patterns, func(p string) bool { return matches(p, peer) }); i >= 0 {
				return &OptionError{Key: "MachineOf", Reason: fmt.Sprintf("unresolvable requirements: peer %q matches %s %q", peer, with.verb, with.patterns[i])}
			}
		}
	}
	machineID, peers := o.MachineID != "", len(o.MachineOf) > 0
	conflicts, replaces := len(o.Conflicts) > 0, len(o.Replaces) > 0
	for _, c := range []struct {
		key, other string
		both       bool
	}{
		{"MachineID", "Peers", machineID && peers},
		{"MachineID", "Conflicts", machineID && conflicts},
		{"MachineID", "Global", machineID && o.Global},
		{"MachineID", "Replaces", machineID && replaces},
		{"Global", "Peers", o.Global && peers},
		{"Global", "Replaces", o.Global && replaces},
		{"Conflicts", "Replaces", conflicts && replaces},
	} {
		if c.both {
			return &OptionError{Key: c.key, Reason: c.key + " cannot be used with " + c.other}
		}
	}
	return nil
}

// matches reports whether name matches a pattern. An invalid pattern matches
// nothing.
func matches(pattern, name string) bool {
	ok, err := path.Match(pattern, name)
	return ok && err == nil
}

// optionReader reads the [X-Fleet] section of one unit.
type optionReader struct {
	name     Name
	file     *File
	warnings []Warning
	err      *OptionError // the error with the lowest line number so far

	// These fields keep the cost of a file with many routes linear.
	parts     podman.Bundle
	container *containerFacts
	frontends map[Frontend]bool
}

// value is one value of an option. It is already split, and its specifiers are
// expanded.
type value struct {
	key  string
	line int
	text string
}

func texts(values []value) []string {
	var list []string
	for _, v := range values {
		list = append(list, v.text)
	}
	return list
}

func (r *optionReader) warn(key string, line int, text string) {
	r.warnings = append(r.warnings, Warning{Key: key, Line: line, Text: text})
}

// fail records the error of a value. If there are several errors, it keeps the
// one with the lowest line number.
func (r *optionReader) fail(v value, format string, args ...any) {
	if r.err == nil || v.line < r.err.Line {
		r.err = &OptionError{Key: v.key, Line: v.line, Reason: v.key + " " + fmt.Sprintf(format, args...)}
	}
}

// OptionNames returns the keys of [X-Fleet], with the old names that fleet accepts.
func OptionNames() []string {
	return slices.Concat([]string{"MachineID", "MachineOf", "MachineMetadata", "Conflicts"}, replacesKeys, globalKeys, newKeys(),
		machineIDKeys, machineOfKeys, metadataKeys, conflictsKeys)
}

// checkKeys warns about unknown options, with the same text as fleet.
func (r *optionReader) checkKeys() {
	known := OptionNames()
	for i, o := range r.file.Options() {
		if o.Section != fleetSection || slices.Contains(known, o.Name) {
			continue
		}
		text := fmt.Sprintf("unrecognized requirement in [%s] section: %q", fleetSection, o.Name)
		if meant := usertext.Suggest(o.Name, known); meant != "" {
			text += fmt.Sprintf(", did you mean %q?", meant)
		}
		r.warn(o.Name, r.file.Line(i), text)
	}
}

// checkNewRules records an error if options exclude each other. It checks only
// the rules that fleet 1.0 does not have.
func (r *optionReader) checkNewRules(o Options) {
	for _, c := range []struct {
		key, other string
		both       bool
	}{
		{"Spread", "Global", o.Global && len(o.Spread) > 0},
		{"MaxPerMachine", "Global", o.Global && o.MaxPerMachine > 0},
		{"Once", "Global", o.Global && o.Once},
		{"AtMostOnce", "Global", o.Global && o.AtMostOnce > 0},
		{"Pin", "Global", o.Global && o.PinFirst},
		{"Ports", "Global: dynamic ports are given to one machine", o.Global && o.DynamicPorts > 0},
		{"Spread", "MachineID", o.MachineID != "" && len(o.Spread) > 0},
	} {
		if !c.both {
			continue
		}
		last := 0
		for line := range r.file.all(fleetSection, c.key) {
			last = line
		}
		r.fail(value{key: c.key, line: last}, "cannot be used with %s", c.other)
	}
}

// values returns all values of one option. It reads the option's aliases in the given order.
func (r *optionReader) values(keys []string) []value {
	var list []value
	for _, key := range keys {
		for line, raw := range r.file.all(fleetSection, key) {
			for _, text := range splitQuoted(raw) {
				if !r.name.IsTemplate() {
					text = r.name.Expand(text)
				}
				list = append(list, value{key, line, text})
			}
		}
	}
	return list
}

// splitQuoted splits a value that begins and ends with a quote at the spaces
// outside quotes, and removes the quotes. Repeated spaces count as one. It
// returns any other value unchanged.
func splitQuoted(s string) []string {
	if !strings.HasPrefix(s, `"`) || !strings.HasSuffix(s, `"`) {
		return []string{s}
	}
	var list []string
	var b strings.Builder
	quoted, started := false, false
	for i := range len(s) {
		switch c := s[i]; {
		case c == '"':
			quoted, started = !quoted, true
		case c != ' ' || quoted:
			b.WriteByte(c)
			started = true
		case started:
			list = append(list, b.String())
			b.Reset()
			started = false
		}
	}
	return append(list, b.String())
}

// nonEmpty returns the values that are not empty, and warns about the others.
func (r *optionReader) nonEmpty(keys []string) []value {
	return slices.DeleteFunc(r.values(keys), func(v value) bool {
		if v.text == "" {
			r.warn(v.key, v.line, v.key+" is empty and ignored")
		}
		return v.text == ""
	})
}

// constraint returns the values of a hard constraint. An empty value is an error
// because no machine could meet it.
func (r *optionReader) constraint(keys []string) []string {
	list := r.values(keys)
	for _, v := range list {
		if v.text == "" {
			r.fail(v, "is empty: no machine could run the unit")
		}
		if strings.ContainsAny(v.text, " \t") {
			r.warn(v.key, v.line, fmt.Sprintf("%s takes one value: no name can match %q", v.key, v.text))
		}
	}
	return texts(list)
}

// fields returns the values of an option, split at white space.
func (r *optionReader) fields(keys []string) []string {
	var list []string
	for _, v := range r.nonEmpty(keys) {
		list = append(list, strings.Fields(v.text)...)
	}
	return list
}

// metadata returns the allowed values for each metadata key.
func (r *optionReader) metadata() map[string][]string {
	var m map[string][]string
	for _, v := range r.values(metadataKeys) {
		key, val, ok := strings.Cut(v.text, "=")
		if !ok || key == "" || val == "" || strings.Contains(val, "=") {
			r.warn(v.key, v.line, fmt.Sprintf("%s %q is not one key=value pair and is ignored: it constrains nothing", v.key, v.text))
			continue
		}
		if m == nil {
			m = map[string][]string{}
		}
		m[key] = appendNew(m[key], val)
	}
	return m
}

// The words for true and false, as in systemd.
var (
	yesWords = []string{"true", "yes", "1", "on", "t"}
	noWords  = []string{"false", "no", "0", "off", "f"}
)

// boolean returns the last value. An invalid word counts as false, as in fleet.
func (r *optionReader) boolean(keys []string) bool {
	on := false
	for _, v := range r.values(keys) {
		word := strings.ToLower(v.text)
		on = slices.Contains(yesWords, word)
		if !on && !slices.Contains(noWords, word) {
			r.warn(v.key, v.line, fmt.Sprintf("%s %q is neither true nor false and counts as false", v.key, v.text))
		}
	}
	return on
}

// newValues returns the values of an option that fleet 1.0 does not have. An empty value is an
// error. In a template it skips values with specifiers such as %i, which cannot be expanded yet.
func (r *optionReader) newValues(key string) []value {
	return slices.DeleteFunc(r.values([]string{key}), func(v value) bool {
		empty := strings.TrimSpace(v.text) == ""
		if empty {
			r.fail(v, "is empty")
		}
		hasSpecifier := Name("x@y.z").Expand(v.text) != v.text
		return empty || r.name.IsTemplate() && hasSpecifier
	})
}

// newFields is like newValues, but also splits the values at white space.
func (r *optionReader) newFields(key string) []value {
	var list []value
	for _, v := range r.newValues(key) {
		for _, word := range strings.Fields(v.text) {
			list = append(list, value{v.key, v.line, word})
		}
	}
	return list
}

func (r *optionReader) spreadGroup(o *Options) {
	for _, v := range r.newValues("SpreadGroup") {
		o.SpreadGroup = v.text
	}
}

func (r *optionReader) require(o *Options) {
	for _, v := range r.newValues("Require") {
		o.Require = append(o.Require, Condition{Text: v.text, Line: v.line})
	}
}

func (r *optionReader) pin(o *Options) {
	for _, v := range r.newValues("Pin") {
		o.PinFirst = v.text == "first"
		if !o.PinFirst && !slices.Contains(noWords, strings.ToLower(v.text)) {
			r.fail(v, "%q is neither first nor no", v.text)
		}
	}
}

func (r *optionReader) healthCheck(o *Options) {
	for line, text := range r.file.all(fleetSection, "HealthCheck") { // a command keeps its quotes
		if o.HealthCheck = strings.TrimSpace(r.name.Expand(text)); o.HealthCheck == "" {
			r.fail(value{key: "HealthCheck", line: line}, "is empty")
		}
	}
}

func (r *optionReader) secrets() []string {
	values := r.newFields("Secrets")
	for _, v := range values {
		if err := CheckSecretName(v.text); err != nil {
			r.fail(v, "%v", err)
		}
		if r.name.Suffix() != ".service" && !r.name.IsQuadlet() {
			r.fail(v, "works only in services and Quadlet files")
		}
	}
	return texts(values)
}

// CheckSecretName returns an error if a name is not valid for a secret.
func CheckSecretName(name string) error {
	const alphanumeric = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
	if len(name) > 128 || strings.IndexAny(name, alphanumeric) != 0 || strings.Trim(name, alphanumeric+"._-") != "" {
		return fmt.Errorf("%q is not a name for a secret: use up to 128 letters, digits and ._-, and begin with a letter or digit", name)
	}
	return nil
}

// duration returns the last value as a duration; 0 without a value.
func (r *optionReader) duration(key string) time.Duration {
	var d time.Duration
	for _, v := range r.newValues(key) {
		var err error
		if d, err = ParseDuration(v.text); err != nil || d == 0 {
			r.fail(v, "%q is not a time such as 30s or 2min", v.text)
		}
	}
	return d
}

// number returns the last value as a number; 0 without a value.
func (r *optionReader) number(key string, least, most int) int {
	n := 0
	for _, v := range r.newValues(key) {
		var err error
		if n, err = strconv.Atoi(v.text); err != nil || n < least || n > most {
			r.fail(v, "%q is not a number from %d to %d", v.text, least, most)
		}
	}
	return n
}

// enabled reports whether the last value is "yes".
func (r *optionReader) enabled(key string) bool { return len(r.newValues(key)) > 0 && !r.disabled(key) }

// disabled reports whether the last value is "no".
func (r *optionReader) disabled(key string) bool {
	no := false
	for _, v := range r.newValues(key) {
		word := strings.ToLower(v.text)
		no = slices.Contains(noWords, word)
		if !no && !slices.Contains(yesWords, word) {
			r.fail(v, "%q is neither yes nor no", v.text)
		}
	}
	return no
}

// once parses Once=.
func (r *optionReader) once() bool {
	list := r.newValues("Once")
	if len(list) == 0 || r.disabled("Once") {
		return false
	}
	main := r.bundle().Parts[0]
	if restart := main.Value("Service", "Restart"); main.Value("Service", "Type") != "oneshot" || restart != "" && restart != "no" {
		r.fail(list[len(list)-1], "needs Type=oneshot and no Restart= in [Service]")
	}
	return true
}

// spread parses "KEY[/KEY2] [max-skew=N]".
func (r *optionReader) spread(o *Options) {
	list := r.newValues("Spread")
	if len(list) == 0 {
		return
	}
	v := list[len(list)-1]
	words := strings.Fields(v.text)
	o.Spread = strings.Split(words[0], "/")
	if slices.ContainsFunc(o.Spread, func(key string) bool { return key == "" || strings.Contains(key, "=") }) {
		r.fail(v, "%q is not KEY or KEY/KEY2 of metadata", words[0])
	}
	for _, word := range words[1:] {
		number, ok := strings.CutPrefix(word, "max-skew=")
		n, err := strconv.Atoi(number)
		if !ok || err != nil || n < 1 || n > maxCount {
			r.fail(v, "%q is not max-skew=N with a number from 1 to %d", word, maxCount)
		}
		o.MaxSkew = n
	}
}

// preferences parses "[WEIGHT] CONDITION".
func (r *optionReader) preferences() []Preference {
	var list []Preference
	for _, v := range r.newValues("Prefer") {
		p := Preference{defaultWeight, Condition{v.text, v.line}}
		first, rest, hasRest := strings.Cut(v.text, " ")
		if n, err := strconv.Atoi(first); err == nil && hasRest {
			p.Weight, p.Text = n, strings.TrimSpace(rest)
			if n < -maxWeight || n > maxWeight {
				r.fail(v, "weight %d is not from %d to %d", n, -maxWeight, maxWeight)
			}
		}
		list = append(list, p)
	}
	return list
}

// ports parses "80", "53/udp", "auto" (the ports that a socket unit listens on)
// and "dynamic:2" (free ports to assign). A port may occur only once.
func (r *optionReader) ports(o *Options) {
	add := func(v value, p Port) {
		if slices.Contains(o.Ports, p) {
			r.fail(v, "name %s twice", p)
			return
		}
		o.Ports = append(o.Ports, p)
	}
	for _, v := range r.newFields("Ports") {
		count, dynamic := strings.CutPrefix(v.text, "dynamic:")
		switch {
		case v.text == "auto" && r.name.Suffix() != ".socket":
			r.fail(v, "auto is for .socket units")
		case v.text == "auto":
			for _, p := range r.listenPorts() {
				add(v, p)
			}
		case dynamic:
			n, err := strconv.Atoi(count)
			if err != nil || n < 1 || n > maxCount {
				r.fail(v, "%q is not dynamic:N with a number from 1 to %d", v.text, maxCount)
			}
			o.DynamicPorts = n
		default:
			p, err := parsePort(v.text)
			if err != nil {
				r.fail(v, "%v", err)
				continue
			}
			add(v, p)
		}
	}
}

func parsePort(text string) (Port, error) {
	number, protocol, _ := strings.Cut(text, "/")
	n, err := strconv.ParseUint(number, 10, 16)
	if err != nil || n == 0 || protocol != "udp" && protocol != "tcp" && text != number {
		return Port{}, fmt.Errorf("%q is not a port such as 80 or 53/udp, nor auto, nor dynamic:N", text)
	}
	return Port{Number: uint16(n), UDP: protocol == "udp"}, nil
}

// listenPorts returns the TCP and UDP ports that a socket unit listens on,
// without duplicates.
func (r *optionReader) listenPorts() []Port {
	var list []Port
	for _, kind := range []struct {
		key string
		udp bool
	}{{"ListenStream", false}, {"ListenDatagram", true}} {
		for _, address := range r.file.Values("Socket", kind.key) {
			p := Port{Number: listenPort(r.name.Expand(address)), UDP: kind.udp}
			if p.Number != 0 && !slices.Contains(list, p) {
				list = append(list, p)
			}
		}
	}
	return list
}

// listenPort returns the port of "80", "127.0.0.1:80" or "[::1]:80"; 0 for paths
// and other addresses.
func listenPort(address string) uint16 {
	if n, err := strconv.ParseUint(address, 10, 16); err == nil {
		return uint16(n)
	}
	a, err := netip.ParseAddrPort(address)
	if err != nil {
		return 0
	}
	return a.Port()
}
