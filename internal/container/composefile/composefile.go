// Package composefile recognizes Compose files and their units without the Compose loader, which is large.
package composefile

import (
	"cmp"
	"io/fs"
	"path"
	"slices"
	"strings"
)

// Translated is a folder in which Quadlet files have replaced the Compose files.
type Translated interface {
	fs.FS
	Project() Project
}

// Project is what a plan must know about a Compose project beyond its units.
type Project struct {
	Name     string
	Idle     []string          // the units of the services with no replicas
	Disabled []string          // the units of the services of other profiles
	Secrets  map[string]Secret // by their names in the cluster; only those for which the project has a value
	Shell    Shell
	// Services has each service by the unit of its first replica, also a service with no replicas.
	Services map[string]Service
}

// Service says which values of a service its Compose files do not state.
type Service struct {
	// CheckDefaults are the keys of the health check that have their defaults. The image may state them.
	CheckDefaults []string
	Uses          []Use
}

// Secret is the value of a secret.
type Secret struct {
	Source string        // "./key.txt", or "the variable KEY"
	Value  func() []byte // a function, so that no log of a folder or a plan shows it
}

// Shell says what depends on the variables that a shell has or lacks.
type Shell struct {
	// PlainName is the name of the project in a shell without variables, or "" if the caller has stated the name.
	PlainName string
	// NamedBy has the variables through which a shell can change that name.
	NamedBy []string
	// Mounts has the variables that decide a mount, by the unit and by the path in its container.
	Mounts map[string]map[string][]string
	// Variables describes the variables that a file or a flag names.
	Variables map[string]Variable
	// MayChooseFiles is true if FileVariable of the shell counts, and HasChosenFiles if the shell has it.
	MayChooseFiles, HasChosenFiles bool
}

// Variable says where the value of a variable comes from. It does not have the value, which may be a password.
type Variable struct {
	Place     string // ".env: line 3", or ""
	IsStated  bool   // a flag gives the value, so it is meant
	Overrides bool   // the shell or a flag has replaced the value of .env
}

// Describe returns "TAG (.env: line 3) and HOME".
func (s Shell) Describe(variables []string) string {
	var all []string
	for _, name := range variables {
		if place := s.Variables[name].Place; place != "" {
			name += " (" + place + ")"
		}
		all = append(all, name)
	}
	return strings.Join(all, " and ")
}

// MaxUnits is MaxReleaseUnits of package record, which the translation cannot import.
const MaxUnits = 20000

// FileVariable lists the Compose files.
const FileVariable = "COMPOSE_FILE"

// ConfigFolder has the texts of configs in the files of a unit. They may contain the values of variables.
const ConfigFolder = ".compose-configs"

// ServiceLabel marks the container of each service.
const ServiceLabel = "strake.expects-lasting-volumes"

// valuer is a unit file, or a part of one.
type valuer interface {
	Value(section, key string) string
}

// HasService reports whether a unit file describes a service of a Compose project in its Section.
func HasService(f valuer) bool {
	return f.Value(Section, "Service") != ""
}

// IsService reports whether a container with these values of Label= is a service of a Compose file.
func IsService(labels []string) bool { return slices.Contains(labels, ServiceLabel+"=true") }

// Merged returns the files that Compose would merge. The variables are those of .env.
func Merged(dir fs.FS, variables map[string]string) (names []string) {
	if list := variables[FileVariable]; list != "" {
		for name := range strings.SplitSeq(list, cmp.Or(variables["COMPOSE_PATH_SEPARATOR"], ":")) {
			names = append(names, path.Clean(name))
		}
		return names
	}
	main, overrides := Candidates(dir)
	switch {
	case len(main) == 0:
		return nil
	case len(overrides) == 0:
		return main[:1]
	}
	return []string{main[0], overrides[0]}
}

// Candidates returns the files of a folder that have a default name, in the order in which Compose prefers them.
func Candidates(dir fs.FS) (main, overrides []string) {
	main = existing(dir, "compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
	overrides = existing(dir, "compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml")
	return main, overrides
}

func existing(dir fs.FS, names ...string) []string {
	return slices.DeleteFunc(names, func(name string) bool {
		_, err := fs.Lstat(dir, name)
		return err != nil
	})
}

// BuildSection is the section of a generated .build file for what Podman's keys cannot say.
const BuildSection = "X-Build"

// Section is the section of a generated file with the names Project= and Service=. A machine runs a container with
// this section as Docker would. The services of earlier releases lack it, and run as before until their next rollout.
const Section = "X-Compose"

// The keys of Section in a generated .network file.
const (
	// ExternalKey is true for a network that the project does not define. A plan puts in the cluster's definition.
	ExternalKey = "External"
	// IsolateKey is true if only published ports lead into the network.
	IsolateKey = "Isolate"
)
