package deploy

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/internal/text/usertext"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Resolver finds the units that a user means by a name. A name with *, ? or [ is a pattern. Another name has these
// meanings, in this order:
//
//  1. A unit, by the rule of fleet: "dir/web" is web.service. If that unit exists, the name has no other meaning.
//  2. A service: the unit with another type, such as shop-web.container for "shop-web". The service includes the
//     replicas, and the timers, sockets and paths that start it. For a template of an application, it is the instances.
//  3. An application. It comes before a service, unless exactly one unit has its name.
//  4. A service by its name in the Compose file, such as "web". See [ResolverOptions.Project].
//
// A Resolver lists the units of the cluster at most once, so use one for each command. It is not safe for concurrent use.
type Resolver struct {
	client  *api.Client
	options ResolverOptions

	units  unitList            // those in reach of the names
	byName map[string]api.Unit // nil until list has run
}

// ResolverOptions say where the user is. The zero value is valid.
type ResolverOptions struct {
	// Application limits all names to the units of one application.
	Application string
	// Project returns the Compose project of the user's directory, or "". "web" then means a service of no other project.
	// Without a project, "web" means the only service with that name. The Resolver calls Project only for such a name.
	Project func(context.Context) (string, error)
}

// NewResolver returns a Resolver. It does no I/O.
func NewResolver(c *api.Client, o ResolverOptions) *Resolver {
	return &Resolver{client: c, options: o}
}

// NotFoundError means that a name selects no unit. It matches registry.ErrUnitNotFound.
type NotFoundError struct {
	Name string
	// Unit is the unit that fleet has looked for. It is empty for a pattern.
	Unit string
	// Suggestion is a name that the user may have meant, or "".
	Suggestion string
	// IsPart is true if the name is the systemd service of the unit in Suggestion, or a container of that pod.
	IsPart bool
	// MaySkip is true if a change may go on without the name, as in fleet. It is false for a pattern, with
	// ResolverOptions.Application, and if the name has no type and is close to an application or to one of its services.
	MaySkip bool
}

// Error has the name and the suggestion.
func (e *NotFoundError) Error() string {
	switch {
	case e.IsPart:
		return fmt.Sprintf("%s is no unit of the cluster. Use %s instead", e.Name, e.Suggestion)
	case e.Unit == "":
		return "no unit matches " + e.Name
	case e.Suggestion != "":
		return fmt.Sprintf("%q is no application, service or unit, did you mean %q?", e.Name, e.Suggestion)
	}
	return fmt.Sprintf("%q is no application, service or unit", e.Name)
}

// Unwrap returns registry.ErrUnitNotFound.
func (e *NotFoundError) Unwrap() error { return recordstore.ErrUnitNotFound }

// AmbiguousError means that a name has several meanings, and that the Resolver will not guess.
type AmbiguousError struct {
	Name string
	// Choices has the [Selection.Argument] of each meaning.
	Choices []string
}

// Error lists the choices.
func (e *AmbiguousError) Error() string {
	return e.Unwrap().Error()
}

// Unwrap returns an error with the same text. It lets fleetctl name its flag for an application.
func (e *AmbiguousError) Unwrap() error {
	choices := strings.Join(e.Choices, " or ")
	plain := strings.ReplaceAll(choices, "--application ", "the application ")
	return flagtext.Errorf("%s can mean {%[2]s|%[3]s}: give one of these", e.Name, plain, choices)
}

func ambiguity(name string, meanings []Selection) error {
	e := &AmbiguousError{Name: name}
	for _, s := range meanings {
		e.Choices = append(e.Choices, s.Argument)
	}
	return e
}

// ErrWidePattern means that a pattern for a change would match the whole cluster. A shell passes on "*.service" if the
// directory has no such file.
var ErrWidePattern = errors.New("matches units of any name")

// Resolve returns the first meaning of a name, for a command that only reads. The error is a [*NotFoundError], an
// [*AmbiguousError], or one of the server.
func (r *Resolver) Resolve(ctx context.Context, name string) (Selection, error) {
	whole := parseUnitArg(name).name
	if r.options.Application == "" && unit.CheckName(whole) == nil { // it spares the list of all units
		switch u, err := r.client.Unit(ctx, whole); {
		case err == nil:
			return Selection{Kind: KindUnit, Name: whole, Argument: whole, Units: []api.Unit{u}}, nil
		case !errors.Is(err, recordstore.ErrUnitNotFound):
			return Selection{}, fmt.Errorf("error retrieving Unit(%s) from Registry: %w", whole, err)
		}
	}
	if err := r.list(ctx); err != nil {
		return Selection{}, err
	}
	meanings, err := r.meanings(ctx, name)
	if err != nil {
		return Selection{}, err
	}
	if len(meanings) == 0 {
		return Selection{}, r.notFound(name)
	}
	first := meanings[0]
	first.Others = slices.DeleteFunc(meanings[1:], first.hasUnitsOf)
	return first, nil
}

// ResolveForChange is like Resolve, but refuses a name that has Others. It can also fail with [ErrWidePattern].
func (r *Resolver) ResolveForChange(ctx context.Context, name string) (Selection, error) {
	if r.options.Application == "" && isWidePattern(name) {
		return Selection{}, flagtext.Errorf("the pattern %s %w: add a part of the name, or {set ResolverOptions.Application|--application}", name, ErrWidePattern)
	}
	s, err := r.Resolve(ctx, name)
	if len(s.Others) > 0 {
		return Selection{}, ambiguity(name, append([]Selection{s}, s.Others...))
	}
	return s, err
}

// ResolveOne is like Resolve, for a command that needs one unit. The Selection has only the first replica of a service.
// An application or a pattern must have only one service, or else an application needs a service with its own name.
func (r *Resolver) ResolveOne(ctx context.Context, name string) (Selection, error) {
	s, err := r.Resolve(ctx, name)
	if err != nil {
		return s, err
	}
	if s.Kind == KindApplication && len(s.Others) > 0 {
		s = s.Others[0]
	}
	units := newUnitList(s.Main())
	if own := units.composeServices(name); s.Kind == KindApplication && len(own) == 1 {
		units = own[0]
	}
	if choices := units.withoutTriggers().prefixes(); len(choices) > 1 {
		return Selection{}, &AmbiguousError{Name: name, Choices: choices}
	}
	if len(units) == 0 {
		return Selection{}, fmt.Errorf("%s has only templates", name)
	}
	first := units.withoutTriggers()[0].Name
	s.Units = slices.DeleteFunc(s.Units, func(u api.Unit) bool { return u.Name != first })
	return s, nil
}

// Application selects an application, whatever else has its name. For an unknown one, the error matches [ErrNoApplication].
func (r *Resolver) Application(ctx context.Context, name string) (Selection, error) {
	if err := r.list(ctx); err != nil {
		return Selection{}, err
	}
	s := r.application(name)
	if len(s.Units) == 0 {
		return Selection{}, r.units.unknownApplication(name)
	}
	return s, nil
}

func (r *Resolver) list(ctx context.Context) error {
	if r.byName != nil {
		return nil
	}
	all, err := r.client.Units(ctx)
	if err != nil {
		return fmt.Errorf("list units: %w", err)
	}
	units := newUnitList(all)
	if limit := r.options.Application; limit != "" {
		members := units.filter(func(u record.Unit) bool { return string(u.Application) == limit })
		if len(members) == 0 {
			return units.unknownApplication(limit)
		}
		units = members
	}
	r.units = units
	r.byName = map[string]api.Unit{}
	for _, u := range all {
		r.byName[u.Name] = u
	}
	return nil
}

// meanings returns the meanings of a name in their order.
func (r *Resolver) meanings(ctx context.Context, name string) (all []Selection, _ error) {
	whole := parseUnitArg(name).name
	if exact := r.units.filter(func(u record.Unit) bool { return u.Name == whole }); len(exact) > 0 {
		return []Selection{r.selection(KindUnit, whole, exact)}, nil
	}
	if isPattern(name) {
		if matching := r.units.filter(func(u record.Unit) bool { return matches(name, u.Name) }); len(matching) > 0 {
			all = append(all, r.selection(KindPattern, name, matching))
		}
		return all, nil
	}

	stem := filepath.Base(name)
	all = r.services(stem, r.units.services(stem))
	application := r.application(strings.TrimSuffix(name, "/")) // a shell completes the name of its folder so
	namesakes := r.units.filter(func(u record.Unit) bool { return unit.Name(u.Name).Stem() == stem })
	switch isApplication := len(application.Units) > 0 && r.options.Application == ""; {
	case isApplication && len(namesakes) == 1:
		all = append(all, application)
	case isApplication:
		all = slices.Insert(all, 0, application)
	case len(all) > 1:
		return nil, ambiguity(name, all)
	}

	more, err := r.composeServices(ctx, name, len(all) > 0)
	return append(all, more...), err
}

// composeServices returns meaning 4 of a name.
func (r *Resolver) composeServices(ctx context.Context, name string, hasMeaning bool) ([]Selection, error) {
	found := r.units.composeServices(name)
	if len(found) == 0 {
		return nil, nil
	}
	var project string
	var err error
	if r.options.Project != nil && r.options.Application == "" {
		project, err = r.options.Project(ctx)
	}
	switch {
	case err != nil && !hasMeaning:
		return nil, fmt.Errorf("cannot tell which project has the service %s: %w", name, err)
	case err != nil: // each of them may be meant
	case project != "":
		found = slices.DeleteFunc(found, func(s unitList) bool { return s[0].Profile.Compose.Project != project })
	case hasMeaning && r.options.Application == "":
		return nil, nil
	case len(found) > 1:
		return nil, ambiguity(name, r.services(name, found))
	}
	return r.services(name, found), nil
}

// services returns a Selection for each of the services that a name may mean.
func (r *Resolver) services(name string, found []unitList) (all []Selection) {
	for _, service := range found {
		first := unit.Name(service[0].Name)
		s := r.selection(KindService, name, r.units.withTriggers(service))
		if first.Stem() != name {
			s.Name = first.Prefix()
		}
		s.hasReplicas = service[0].Profile.Compose.IsSet() || first.Stem() != first.Prefix()
		s.Argument = s.Name
		if s.Name == name { // that name has other meanings
			s.Argument = strings.Join(newUnitList(s.Main()).names(), " ")
		}
		all = append(all, s)
	}
	return all
}

func (r *Resolver) application(name string) Selection {
	members := r.units.filter(func(u record.Unit) bool { return isMember(u, name) })
	s := r.selection(KindApplication, name, members)
	s.Argument = "--application " + name
	return s
}

func (r *Resolver) selection(kind NameKind, name string, units unitList) Selection {
	s := Selection{Kind: kind, Name: name, Argument: name, limit: r.options.Application}
	for _, u := range units {
		s.Units = append(s.Units, r.byName[u.Name])
	}
	return s
}

func (r *Resolver) notFound(name string) *NotFoundError {
	e := &NotFoundError{Name: name}
	if isPattern(name) {
		return e
	}
	e.Unit = parseUnitArg(name).name
	e.MaySkip = r.options.Application == ""
	if whole := r.units.filter(func(u record.Unit) bool { return hasPart(u, e.Unit) }); len(whole) > 0 {
		e.Suggestion = whole[0].Name
		e.IsPart = true
		return e
	}
	typed := filepath.Base(name)
	if typed == e.Unit {
		e.Suggestion = usertext.Suggest(typed, r.units.names())
		return e
	}
	if meant := r.units.suggestOfApplications(typed); meant != "" {
		e.Suggestion = meant
		e.MaySkip = e.MaySkip && strings.Contains(typed, "@") // an instance that is gone is no typing error
		return e
	}
	var stems []string
	for _, u := range r.units {
		stems = append(stems, unit.Name(u.Name).Stem())
	}
	e.Suggestion = usertext.Suggest(typed, stems)
	return e
}

// hasPart reports whether a unit has another name in systemd, or is a pod with that container.
func hasPart(u record.Unit, name string) bool {
	_, files := u.File.SplitFiles() // a reader sees their names, but no other names of the pod
	isContainer := unit.Name(u.Name).Suffix() == ".pod" && files[unit.Name(name).Stem()+".container"] != ""
	return isContainer || slices.Contains(u.Profile.Names, name)
}

// suggestOfApplications returns the application or the service of an application whose name is most similar, or "".
func (all unitList) suggestOfApplications(typed string) string {
	words := all.applications()
	meanings := map[string]string{}
	for _, application := range words {
		meanings[application] = application
	}
	for _, u := range all.filter(func(u record.Unit) bool { return isMember(u, string(u.Application)) }) {
		prefix := unit.Name(u.Name).Prefix()
		for _, word := range []string{prefix, u.Profile.Compose.Name} {
			if word != "" && meanings[word] == "" {
				words = append(words, word)
				meanings[word] = prefix
			}
		}
	}
	return meanings[usertext.Suggest(typed, words)]
}
