package composefile

import (
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// CompletionSection has what only the cluster can tell about a service. A plan adds it to the stored unit, and
// compares units without it:
//
//	[X-Completion]
//	Volume="/data"
//	Create="/mnt/disk/app" "/mnt/disk"
//	Existing="certificates"
//	Check="HealthRetries=5"
//	Source="API_KEY" value
const CompletionSection = "X-Completion"

// Completion is the content of a CompletionSection.
type Completion struct {
	// Volumes are the paths in the container for which only the image has a VOLUME. Each gets the volume of VolumeName.
	Volumes []string
	// Folders are the absolute paths that no machine has had. The machine of the service creates them once.
	Folders []NewFolder
	// Existing are the external volumes that had no record. The service runs only on a machine that has them.
	Existing []string
	// Check has the settings of [Container] that come from the HEALTHCHECK of the image. They need cluster level 7.
	Check []string
	// Sources say what the variables and the optional env files gave at the last change that restarted the service.
	Sources []Source
}

// NewFolder is a folder to create. Disk is a mount point above it, which the machine must have.
type NewFolder struct{ Path, Disk string }

// ReadCompletion gets the values of each key from a callback. It ignores invalid lines, which no plan writes.
func ReadCompletion(values func(section, key string) []string) (c Completion) {
	var first, second string
	for _, line := range values(CompletionSection, "Volume") {
		if _, err := fmt.Sscanf(line, "%q", &first); err == nil && CanMountAt(first) {
			c.Volumes = append(c.Volumes, first)
		}
	}
	for _, line := range values(CompletionSection, "Create") {
		if _, err := fmt.Sscanf(line, "%q %q", &first, &second); err == nil {
			c.Folders = append(c.Folders, NewFolder{Path: first, Disk: second})
		}
	}
	for _, line := range values(CompletionSection, "Existing") {
		if _, err := fmt.Sscanf(line, "%q", &first); err == nil {
			c.Existing = append(c.Existing, first)
		}
	}
	for _, line := range values(CompletionSection, "Check") {
		if _, err := fmt.Sscanf(line, "%q", &first); err == nil && checkSetting().MatchString(first) {
			c.Check = append(c.Check, first)
		}
	}
	for _, line := range values(CompletionSection, "Source") {
		if _, err := fmt.Sscanf(line, "%q %s", &first, &second); err == nil {
			c.Sources = append(c.Sources, Source{Name: first, Gives: Yield(second)})
		}
	}
	return c
}

var checkSetting = lazy.Regexp(`^Health\w+=.+$`)

// Write passes each line of the section to a callback.
func (c Completion) Write(add func(key, value string)) {
	for _, target := range c.Volumes {
		add("Volume", fmt.Sprintf("%q", target))
	}
	for _, f := range c.Folders {
		add("Create", fmt.Sprintf("%q %q", f.Path, f.Disk))
	}
	for _, name := range c.Existing {
		add("Existing", fmt.Sprintf("%q", name))
	}
	for _, setting := range c.Check {
		add("Check", fmt.Sprintf("%q", setting))
	}
	for _, s := range c.Sources {
		add("Source", fmt.Sprintf("%q %s", s.Name, s.Gives))
	}
}

var mountable = lazy.Regexp(`^/[^\pC:\\"]*[^\pC\pZ:\\"]$`)

// CanMountAt reports whether a Volume= of Quadlet can have a path as its target.
func CanMountAt(target string) bool {
	return len(target) <= maxTarget && mountable().MatchString(target)
}

// maxTarget is the longest path of a mount, in bytes.
const maxTarget = 1000

var notInName = lazy.Regexp(`[^\w.-]+`)

// VolumeName returns the name of a volume that has none in the Compose file: shop_db_var_lib_db for /var/lib/db.
// Each further replica of a service has its own: its key is "db.2".
func VolumeName(project, replicaKey, target string) string {
	return project + "_" + replicaKey + NamePart(strings.ReplaceAll(target, "/", "_"))
}

// TakenKey is a key of Section. It lists the declared volumes whose names VolumeName could also give to the service.
const TakenKey = "Taken"

// OwnSuffix tells a volume without a name from a declared one.
const OwnSuffix = ".own"

// AvoidTaken returns a result of VolumeName that no declared volume has.
func AvoidTaken(name string, taken []string) string {
	for slices.Contains(taken, name) {
		name += OwnSuffix
	}
	return name
}

// NamePart replaces the characters that the name of a volume or of a generated file cannot have.
func NamePart(text string) string { return notInName().ReplaceAllString(text, "-") }
