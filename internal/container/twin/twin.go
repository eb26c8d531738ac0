// Package twin makes the file of a second container that runs beside the one of a unit. It does no I/O.
package twin

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/unit"
)

// File returns the file for the unit stem.container. It has what edit leaves of the original and of its own drop-ins, and
// then the settings. The twin has none of the names and addresses that the original has on its networks.
func File(original unit.Unit, stem string, edit func([]unit.Option) []unit.Option, settings []unit.Option) (*unit.File, error) {
	own := unit.Name(original.Name).Stem()
	main, files := original.File.SplitFiles()
	renamed := map[string]string{}
	for name, text := range files {
		if dir, base := path.Split(name); dir == own+".container.d/" || dir == own+".service.d/" {
			dropIn, _, err := unit.Read(name, []byte(text))
			if err == nil {
				dropIn, err = unit.NewFile(edit(withoutIdentity(dropIn.Options())))
			}
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			name = stem + strings.TrimPrefix(dir, own) + base
			text = dropIn.String()
		}
		renamed[name] = text
	}
	f, err := unit.NewFile(append(edit(withoutIdentity(main.Options())), settings...))
	if err != nil {
		return nil, err
	}
	return f.WithFiles(renamed)
}

// identityKeys are the keys of [Container] whose values only one container of a machine can have.
var identityKeys = []string{"ContainerName", "IP", "IP6", "NetworkAlias", "PublishPort"}

func withoutIdentity(options []unit.Option) (kept []unit.Option) {
	for _, o := range options {
		switch {
		case o.Section == "Install", o.Section == "Container" && slices.Contains(identityKeys, o.Name):
			continue
		case o.Section == "Container" && o.Name == "Network" && !strings.HasPrefix(o.Value, "container:"):
			o.Value = withoutAddresses(o.Value)
		}
		kept = append(kept, o)
	}
	return kept
}

// withoutAddresses removes the names and the addresses from a value of Network=.
func withoutAddresses(value string) string {
	network, list, _ := strings.Cut(value, ":")
	options := slices.DeleteFunc(strings.Split(list, ","), func(option string) bool {
		key, _, _ := strings.Cut(option, "=")
		return slices.Contains([]string{"alias", "ip", "ip6", "mac"}, key)
	})
	return strings.TrimSuffix(network+":"+strings.Join(options, ","), ":")
}
