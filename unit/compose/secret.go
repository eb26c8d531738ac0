package compose

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/strakeproject/strake/unit"
)

// addSecrets refers to secrets of the cluster. Their values must not enter a unit, which is not encrypted.
func (s service) addSecrets() {
	for _, ref := range s.c.Secrets {
		secret, origin := s.project.Secrets[ref.Source], from("secrets "+ref.Source)
		if err := unit.CheckSecretName(secret.Name); err != nil || strings.Contains(ref.Target+ref.UID+ref.GID, ",") {
			s.refuse(origin, "%v", cmp.Or(err, fmt.Errorf("%s must not contain a comma", ref.Target)))
		}
		text := secret.Name + ",target=" + cmp.Or(ref.Target, ref.Source)
		for _, option := range []string{",uid=" + ref.UID, ",gid=" + ref.GID} {
			if !strings.HasSuffix(option, "=") {
				text += option
			}
		}
		if ref.Mode != nil {
			text += fmt.Sprintf(",mode=%04o", int64(*ref.Mode))
		}
		s.words(origin, "Secret", text)
		line := s.add(origin, "X-Fleet.Secrets", secret.Name) // makes a missing secret an error
		line.trouble = "fleetctl secret set " + secret.Name
		if secret.File != "" {
			line.advice = line.trouble + " < " + quote(filepath.Join(s.file.path, secret.File))
		} else if secret.Environment != "" {
			line.advice = line.trouble + ", and enter the value of " + secret.Environment
		}
	}
}
