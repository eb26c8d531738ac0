package deploy

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"
	"testing/fstest"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// This file gives the name of a network one definition in the whole cluster.
//
// Each unit carries the files of its networks, and the first unit on a machine creates them. So a guest, which is a
// unit with "external: true", carries a copy of the definition, and needs its owner neither to start nor to exist:
//
//  1. A guest in the folder copies the definition of an owner, or else the copy that the cluster has.
//  2. An owner in the folder must agree with all other owners.
//  3. The guests in the cluster follow an owner in the folder, with a rollout.

// definition is a .network file in a unit.
type definition struct {
	unit    string
	file    string        // "shop_default.network"
	name    string        // in Podman
	options []unit.Option // of [Network], without the name
	kind    definitionKind

	isIsolated bool
}

type definitionKind int

const (
	ofQuadlet definitionKind = iota
	ofOwner
	ofGuest
	// ofEarlierCompose is from a release that did not mark guests. Without options, it may be one.
	ofEarlierCompose
)

func (d definition) isOwner() bool {
	mayBeGuest := d.kind == ofEarlierCompose && d.options == nil
	return d.kind != ofGuest && !mayBeGuest
}

func (d definition) isOverlay() bool { return slices.ContainsFunc(d.options, isOverlayDriver) }

// settings returns the text by which definitions are equal. Labels do not change how a network works.
func (d definition) settings() string {
	if d.isOverlay() {
		return "Driver=overlay"
	}
	var lines []string
	for _, o := range d.options {
		if line := o.Name + "=" + o.Value; o.Name != "Label" && line != "Driver=bridge" {
			lines = append(lines, line)
		}
	}
	if lines == nil {
		return "no settings"
	}
	return strings.Join(slices.Sorted(slices.Values(lines)), " ")
}

// definitionsOf returns the networks in the file of a unit, with their drop-ins.
func definitionsOf(name string, f *unit.File) (all []definition) {
	if !unit.Name(name).IsQuadlet() || f == nil {
		return nil
	}
	main, files := f.SplitFiles()
	files = maps.Collect(maps.All(files)) // never nil
	files[name] = main.String()
	names := slices.Sorted(maps.Keys(files))
	for _, file := range names {
		if path.Ext(file) != ".network" || strings.Contains(file, "/") {
			continue
		}
		text := files[file]
		for _, dropIn := range names {
			if dir := path.Dir(dropIn); dir == "network.d" || dir == file+".d" {
				text += "\n" + files[dropIn]
			}
		}
		network, _, err := unit.Read(file, []byte(text))
		if err != nil { // a mounted file may have such a name
			continue
		}
		d := parseDefinition(file, network)
		d.unit = name
		switch isService := composefile.HasService(main); {
		case network.Value(composefile.Section, composefile.ExternalKey) == "true":
			d.kind = ofGuest
		case isService:
			d.kind = ofOwner
		case composefile.IsService(main.Values("Container", "Label")):
			d.kind = ofEarlierCompose
			d.isIsolated = !d.isOverlay() // as after its next apply
		}
		all = append(all, d)
	}
	return all
}

func parseDefinition(file string, f *unit.File) definition {
	d := definition{file: file, name: "systemd-" + strings.TrimSuffix(file, ".network")}
	d.isIsolated = f.Value(composefile.Section, composefile.IsolateKey) == "true"
	for _, o := range f.Options() {
		switch {
		case o.Section != "Network":
		case o.Name == "NetworkName":
			d.name = strings.Trim(o.Value, `"`)
		case o.Name != "ServiceName" && o.Name != "NetworkDeleteOnStop": // these are about the owner's service
			d.options = append(d.options, o)
		}
	}
	return d
}

// copyInto returns the file of a unit with this definition in place of another one.
func (d definition) copyInto(f *unit.File, old definition) (*unit.File, error) {
	options := []unit.Option{{Section: "Network", Name: "NetworkName", Value: old.name}}
	for _, o := range d.options {
		hasEffect := !d.isOverlay() || isOverlayDriver(o)
		if hasEffect && o.Name != "Label" { // else each new label would restart the guests
			options = append(options, o)
		}
	}
	options = append(options, unit.Option{Section: composefile.Section, Name: composefile.ExternalKey, Value: "true"})
	if d.isIsolated {
		options = append(options, unit.Option{Section: composefile.Section, Name: composefile.IsolateKey, Value: "true"})
	}
	network, err := unit.NewFile(options)
	if err != nil {
		return nil, err
	}
	images := f.Images()
	main, files := f.WithImages(nil).SplitFiles()
	files[old.file] = network.String()
	if f, err = main.WithFiles(files); err != nil {
		return nil, err
	}
	return f.WithImages(images), nil
}

func (d definition) isCopiedTo(other definition) bool {
	return d.settings() == other.settings() && d.isIsolated == other.isIsolated
}

// networks has the definitions that a plan compares.
type networks struct {
	cluster
	plan   *Plan
	folder []definition
	stored []definition // of all units in the cluster
	units  map[string]*Unit
	found  map[string]*definition // the results of current, by name; nil if there is none
}

// shareNetworks changes the guests of a folder in place. It returns the units of the cluster that must follow.
func (p *Plan) shareNetworks(c cluster, units []Unit) (guests []Unit, _ error) {
	n := networks{cluster: c, plan: p, units: map[string]*Unit{}, found: map[string]*definition{}}
	for i, u := range units {
		n.units[u.Name] = &units[i]
		n.folder = append(n.folder, definitionsOf(u.Name, u.File)...)
	}
	if n.folder == nil {
		return nil, nil
	}
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		n.stored = append(n.stored, definitionsOf(name, c.units[name].File)...)
	}
	checked := map[string]bool{}
	for _, d := range n.folder {
		var err error
		switch {
		case d.kind == ofGuest:
			err = n.join(d)
		case !checked[d.file]:
			checked[d.file] = true
			err = cmp.Or(n.checkOwners(d), n.checkChange(d))
		}
		if err != nil {
			return nil, err
		}
	}
	return n.followers()
}

// isOutside reports whether a stored definition outlasts the plan.
func (n networks) isOutside(d definition) bool {
	return n.units[d.unit] == nil && !slices.Contains(n.pruned, d.unit)
}

// isLeftover reports whether a stored definition is an earlier version of a file of the folder.
func (n networks) isLeftover(d definition) bool {
	return d.kind != ofQuadlet && slices.ContainsFunc(n.folder, func(own definition) bool { return own.file == d.file && own.kind != ofQuadlet })
}

// others returns the stored definitions of other applications.
func (n networks) others() []definition {
	return slices.DeleteFunc(slices.Clone(n.stored), func(d definition) bool { return !n.isOutside(d) || n.isLeftover(d) })
}

// current returns the definition that a name has after the plan.
func (n networks) current(name string) (_ definition, isFound bool) {
	d, isKnown := n.found[name]
	if !isKnown {
		d = n.search(name)
		n.found[name] = d
	}
	return *cmp.Or(d, &definition{}), d != nil
}

func (n networks) search(name string) *definition {
	owners := slices.DeleteFunc(slices.Concat(n.folder, n.others()), func(d definition) bool { return !d.isOwner() })
	for _, rank := range []struct {
		all  []definition
		test func(definition) bool
	}{
		{owners, func(d definition) bool { return d.kind == ofOwner }}, // all other owners agree with it
		{owners, func(definition) bool { return true }},
		{n.stored, func(d definition) bool { return d.options != nil }}, // the owner is gone
		{n.stored, func(definition) bool { return true }},
	} {
		for _, d := range rank.all {
			if d.name == name && rank.test(d) {
				return &d
			}
		}
	}
	return nil
}

// join does step 1.
func (n networks) join(guest definition) (err error) {
	u := n.units[guest.unit]
	d, isFound := n.current(guest.name)
	if !isFound {
		outcome := "a machine that lacks it creates a plain bridge"
		if guest.isOverlay() {
			outcome = "it gets the driver overlay"
		}
		text := fmt.Sprintf("no application defines the network %s, so %s; for other settings, define it in one project", guest.name, outcome)
		n.plan.Warnings = distinct.Append(n.plan.Warnings, Warning{File: guest.file, Text: text})
		return nil
	}
	if d.isCopiedTo(guest) {
		return nil
	}
	if u.File, err = d.copyInto(u.File, guest); err != nil {
		return err
	}
	if err := d.admits(u.Unit, guest); err != nil {
		return u.warn("Network", guest.file, fmt.Sprintf("%s defines the network %s with %s: %v", d.unit, d.name, d.settings(), err)).asError()
	}
	return nil
}

// admits checks a guest that has the definition.
func (d definition) admits(u unit.Unit, guest definition) error {
	if d.isOverlay() {
		_, err := bundle.ReadEntry(fstest.MapFS{u.Name: {Data: []byte(u.File.String())}}, u.Name)
		return err
	}
	var subnets []netip.Prefix
	for _, o := range d.options {
		if subnet, err := netip.ParsePrefix(o.Value); err == nil && o.Name == "Subnet" {
			subnets = append(subnets, subnet)
		}
	}
	for _, value := range u.File.Values("Container", "Network") {
		options, isOnIt := strings.CutPrefix(value, guest.file+":")
		for option := range strings.SplitSeq(options, ",") {
			_, text, _ := strings.Cut(option, "=")
			addr, err := netip.ParseAddr(text)
			isFixed := isOnIt && err == nil && strings.HasPrefix(option, "ip")
			if isFixed && subnets != nil && !slices.ContainsFunc(subnets, func(s netip.Prefix) bool { return s.Contains(addr) }) {
				return fmt.Errorf("it has no address %s", addr)
			}
		}
	}
	return nil
}

// checkOwners does step 2. Quadlet files do not have to agree with each other, because they never had to.
func (n networks) checkOwners(d definition) error {
	for _, other := range slices.Concat(n.folder, n.others()) {
		isOfCompose := d.kind == ofOwner || other.kind == ofOwner
		switch {
		case other.name != d.name || other.settings() == d.settings() || other.kind == ofGuest:
		case other.isOwner() && d.isOwner() && isOfCompose:
			const text = "the network %s has %s here, and %s in %s of %s: a name has one definition, so rename one network, or replace one definition by external: true"
			return Warning{File: d.file, Text: fmt.Sprintf(text, d.name, d.settings(), other.settings(), other.file, other.unit)}.asError()
		case !other.isOwner() && d.kind == ofOwner:
			const text = "%s has the network %s without its settings, and would create it so on another machine: apply its project again"
			n.plan.Warnings = distinct.Append(n.plan.Warnings, Warning{File: d.file, Text: fmt.Sprintf(text, other.unit, d.name)})
		}
	}
	return nil
}

// checkChange refuses new settings for a network in use. Podman can only create it anew, without any container.
// With Driver=overlay the containers go to another network of Podman.
func (n networks) checkChange(d definition) error {
	if d.kind != ofOwner || d.isOverlay() {
		return nil
	}
	var running []string
	before := ""
	for _, old := range n.stored {
		if old.name != d.name || old.isOverlay() || n.cluster.units[old.unit].DesiredState != record.Launched {
			continue
		}
		running = append(running, old.unit)
		// An earlier release may have stored a definition that never took effect, or options that Podman refuses.
		if old.kind != ofEarlierCompose && old.settings() != d.settings() {
			before = old.settings()
		}
	}
	if before == "" {
		return nil
	}
	running = slices.Compact(running) // the definitions of a unit are adjacent
	const text = "the network %s changes from %s to %s, and Podman cannot change a network in use: run fleetctl stop %s, and apply the folder again"
	advice := ""
	if outside := slices.DeleteFunc(slices.Clone(running), func(name string) bool { return n.units[name] != nil }); len(outside) > 0 {
		advice = "; then run fleetctl start " + strings.Join(outside, " ")
	}
	return Warning{File: d.file, Text: fmt.Sprintf(text, d.name, before, d.settings(), strings.Join(running, " ")) + advice}.asError()
}

// followers does step 3. A service that the project no longer has follows, too.
func (n networks) followers() (all []Unit, _ error) {
	for _, old := range n.stored {
		isOwnLeftover := old.kind == ofOwner && n.isLeftover(old)
		mayFollow := old.kind == ofGuest || isOwnLeftover
		if !mayFollow || !n.isOutside(old) {
			continue
		}
		isDefinedHere := slices.ContainsFunc(n.folder, func(d definition) bool { return d.name == old.name && d.isOwner() })
		d, _ := n.current(old.name)
		if !isDefinedHere || d.isCopiedTo(old) {
			continue
		}
		if len(all) == 0 || all[len(all)-1].Name != old.unit { // the definitions of a unit are adjacent
			stored := n.cluster.stored(old.unit)
			all = append(all, Unit{Entry: bundle.Entry{Unit: unit.Unit{Name: old.unit, File: stored.File}}, DesiredState: stored.DesiredState})
		}
		u := &all[len(all)-1]
		var err error
		if u.File, err = d.copyInto(u.File, old); err == nil {
			err = d.admits(u.Unit, old)
		}
		if err != nil {
			return nil, Warning{File: d.file, Text: fmt.Sprintf("%s is on the network %s, and cannot follow it to %s: %v", u.Name, d.name, d.settings(), err)}.asError()
		}
		n.plan.Warnings = append(n.plan.Warnings, Warning{File: d.file, Text: fmt.Sprintf("%s is on the network %s, too, and gets its new definition", u.Name, d.name)})
	}
	return all, nil
}
