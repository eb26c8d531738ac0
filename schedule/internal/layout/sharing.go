package layout

import (
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file says which data belongs to the application of a unit, and which data that unit only shares.

// DataWrittenBy returns the volumes that a unit writes, also on the network. The folders of the system are no one's data.
func DataWrittenBy(u record.Unit) (all []unit.Volume) {
	for _, v := range u.Profile.WithState().Volumes {
		isWritten := !v.ReadOnly && !slices.Contains(u.Profile.OnlyRead, v.Name)
		if isWritten && !stored.IsSystemFolder(v.Name) {
			all = append(all, v)
		}
	}
	for _, name := range u.Profile.NetworkVolumes {
		all = append(all, unit.Volume{Name: name})
	}
	return all
}

// DeclaresSharing reports whether the file of a unit says that other applications may write one of its volumes: by
// External=, by "external: true" in a Compose file, or by Data= for a folder beside the file.
func DeclaresSharing(u record.Unit, v unit.Volume) bool {
	isNamed := slices.ContainsFunc(u.File.Values("X-Fleet", "Data"), func(value string) bool {
		return v.IsFolder() && strings.HasSuffix(unit.Name(u.Name).Expand(strings.Trim(value, `"`)), ":"+v.Name)
	})
	listed := strings.Fields(unit.Name(u.Name).Expand(strings.Join(u.File.Values("X-Fleet", "External"), " ")))
	isListed := slices.ContainsFunc(listed, func(name string) bool { return path.Clean(name) == v.Name })
	isExternal := slices.Contains(u.File.Values(composefile.Section, composefile.ExternalKey), v.Name)
	return isNamed || isListed || isExternal
}
