package status

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

// sharedVolumes names the volumes that several applications write as their own. The server refuses that for a new
// writer, but an upgrade stops no unit.
func sharedVolumes(l *layout.Layout) (all []record.Finding) {
	owners := map[string][]string{}
	for _, m := range l.Sorted {
		if m.Application == "" || m.Profile.Compose.OneOff {
			continue
		}
		for _, v := range layout.DataWrittenBy(m.Unit) {
			if !slices.Contains(owners[v.Name], string(m.Application)) && !layout.DeclaresSharing(m.Unit, v) {
				owners[v.Name] = append(owners[v.Name], string(m.Application))
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(owners)) {
		if len(owners[name]) < 2 {
			continue
		}
		all = append(all, record.Finding{
			Code:    code.VolumeShared,
			Subject: name,
			Text:    fmt.Sprintf("the applications %s write the same volume %s", strings.Join(owners[name], " and "), name),
			Advice:  "Give one of them another volume. If they may share it, name it in the option External of all but one",
		})
	}
	return all
}
