package compose

import (
	"cmp"
	"fmt"
	"path"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/strakeproject/strake/internal/container/composefile"
)

// addConfigs mounts the configs that are no plain file of the folder, and returns the others.
func (s service) addConfigs() (files []types.ServiceConfigObjConfig) {
	for i, ref := range s.c.Configs {
		config, origin := s.project.Configs[ref.Source], from("configs "+ref.Source)
		ref.Target = path.Join("/", cmp.Or(ref.Target, ref.Source))
		hasMode := ref.Mode != nil || ref.UID+ref.GID != ""
		switch {
		case bool(config.External): // the cluster keeps no files but secrets
			s.addSecret(origin, types.FileObjectConfig(config), types.FileReferenceConfig(ref))
		case config.File != "" && !hasMode:
			files = append(files, ref)
		case config.File != "":
			text, err := s.file.readFile(path.Clean(config.File))
			if err != nil {
				s.refuse(origin, "%v", err)
			}
			s.addConfigText(origin, i, ref, string(text))
		case config.Environment != "":
			text, isSet := s.translator.variable(config.Environment)
			if !isSet {
				s.refuse(origin, "the variable %s is not set: add it to .env", config.Environment)
			}
			s.addConfigText(origin, i, ref, text)
		default:
			s.addConfigText(origin, i, ref, config.Content)
		}
	}
	return files
}

// configFile returns the name that the text of a config has among the files of a unit.
func configFile(index int, ref types.ServiceConfigObjConfig) string {
	return fmt.Sprintf("%s/%d-%s", composefile.ConfigFolder, index+1, composefile.NamePart(ref.Source))
}

// addConfigText mounts a file whose text is a part of the unit. So an edit is a rollout, which can go back.
func (s service) addConfigText(origin from, index int, ref types.ServiceConfigObjConfig, text string) {
	uid, errUser := strconv.ParseUint(cmp.Or(ref.UID, "0"), 10, 31)
	gid, errGroup := strconv.ParseUint(cmp.Or(ref.GID, "0"), 10, 31)
	if cmp.Or(errUser, errGroup) != nil {
		s.refuse(origin, "uid and gid must be numbers")
	}
	if strings.Contains(ref.Target, ":") {
		s.refuse(origin, "Podman cannot mount a file at %q", ref.Target)
	}
	mode := *cmp.Or(ref.Mode, new(types.FileMode(0o444))) & 0o777
	name := configFile(index, ref)
	s.set(origin, "Volume", "./"+name+":"+ref.Target+":ro")
	s.add(origin, "X-Modes.Inline", fmt.Sprintf("%q %o %d:%d", name, int64(mode), uid, gid))
	for line := range strings.Lines(text) {
		s.add(origin, "X-Modes.Line", fmt.Sprintf("%q %+q", name, line))
	}
}
