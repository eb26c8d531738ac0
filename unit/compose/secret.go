package compose

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/unit"
)

// addSecrets refers to secrets of the cluster. Their values must not enter a unit, which is not encrypted.
func (s service) addSecrets() {
	for _, ref := range s.c.Secrets {
		s.addSecret(from("secrets "+ref.Source), types.FileObjectConfig(s.project.Secrets[ref.Source]), types.FileReferenceConfig(ref))
	}
}

func (s service) addSecret(origin from, secret types.FileObjectConfig, ref types.FileReferenceConfig) {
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
	line.trouble = "create it with fleetctl secret set " + secret.Name
	switch {
	case bool(secret.External):
	case secret.File != "":
		line.advice = fmt.Sprintf("write it into %s, or %s", secret.File, line.trouble)
		s.keepSecret(origin, secret.Name, secret.File, s.readSecret(origin, secret.File))
	case secret.Environment != "":
		line.advice = line.trouble + ", and enter the value of " + secret.Environment
		s.keepSecret(origin, secret.Name, "the variable "+secret.Environment, s.translator.valueOf(secret.Environment))
	}
}

// readSecret returns "" for a file that gives no value. The secret of the cluster then counts, as in a checkout that
// lacks the file. A path may leave the folder, because a plan prints it, but a link may not.
func (s service) readSecret(origin from, name string) string {
	name = path.Clean(s.translator.localPath(name))
	read := s.file.readOutside
	if fs.ValidPath(name) {
		read = s.file.readFile
	}
	value, err := read(name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		s.note(origin, "the secret is not stored: %v", err)
	case len(value) == 0:
		s.note(origin, "the secret is not stored: %s is empty", name)
	}
	return string(value)
}

// keepSecret gives a value to the plan.
func (s service) keepSecret(origin from, name, source, value string) {
	if other, ok := s.secrets[name]; ok && value != "" && string(other.Value()) != value {
		s.refuse(origin, "%s and %s are both the secret %s", other.Source, source, name)
	} else if !ok && value != "" {
		s.secrets[name] = composefile.Secret{Source: source, Value: func() []byte { return []byte(value) }}
	}
}
