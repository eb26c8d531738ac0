package agent

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// secretFiles passes secrets from the registry to systemd:
//
//  1. addCredentials adds a line LoadCredential=NAME:PATH to the unit for each name in Secrets=.
//  2. write creates the files before the unit is loaded, and again before each start.
//  3. systemd copies the files to $CREDENTIALS_DIRECTORY, which only the unit can read.
//  4. removeUnused deletes a file when the last unit that needs it leaves the machine.
type secretFiles struct {
	registry *recordstore.Registry
	dir      string // "" if the machine has no such files
	inRunner bool   // the Runner needs no files
}

func newSecretFiles(cfg Config) secretFiles {
	return secretFiles{registry: cfg.records(), dir: cfg.SecretsDir, inRunner: isSimulated(cfg.Runner)}
}

func (f secretFiles) addCredentials(desired map[string]desiredUnit) {
	if f.inRunner {
		return
	}
	for _, u := range desired {
		var lines []string
		for _, name := range u.Options.Secrets {
			lines = append(lines, name+":"+strings.ReplaceAll(filepath.Join(f.dir, name), "%", "%%"))
		}
		u.Unit = withServiceOption(u.Unit, "LoadCredential", lines)
		desired[u.Name] = u
	}
}

// secretFacts has the secrets of a unit.
type secretFacts struct {
	values  map[string][]byte
	missing error // why a secret is not available; a retry cannot help
}

// checkSecrets refuses a unit that lacks a secret.
func checkSecrets(c *candidate) decision {
	if c.secrets.missing != nil {
		return refuse(code.UnitNoSecret, c.secrets.missing.Error())
	}
	return decision{}
}

// read returns the secrets of a unit. They include those of Quadlet's Secret= that the cluster has. An error
// is about the store.
func (f secretFiles) read(ctx context.Context, u record.Unit) (secretFacts, error) {
	names := slices.Clone(u.Options.Secrets)
	for _, name := range u.Profile.Secrets {
		if exists, err := f.registry.HasSecret(ctx, name); err != nil {
			return secretFacts{}, err
		} else if exists {
			names = append(names, name)
		}
	}
	values := map[string][]byte{}
	for _, name := range names {
		if f.dir == "" && !f.inRunner {
			return secretFacts{missing: errors.New("secrets are disabled on this machine")}, nil
		}
		value, err := f.registry.Secret(ctx, name)
		if _, invalid := errors.AsType[*record.InvalidError](err); invalid {
			return secretFacts{missing: err}, nil
		}
		if err != nil {
			return secretFacts{}, err
		}
		values[name] = value
	}
	return secretFacts{values: values}, nil
}

// write creates the files for Secrets=.
func (f secretFiles) write(u desiredUnit, values map[string][]byte) error {
	if f.inRunner {
		return nil
	}
	for _, name := range u.Options.Secrets {
		if err := os.MkdirAll(f.dir, 0o700); err != nil {
			return err
		}
		// Replace the file in one step, because systemd may be reading it for another unit.
		if err := atomicfile.Write(filepath.Join(f.dir, name), bytes.NewReader(values[name]), atomicfile.Options{Mode: 0o600}); err != nil {
			return err
		}
	}
	return nil
}

func (f secretFiles) removeUnused(desired map[string]desiredUnit, actual map[string]unit.State) error {
	used := map[string]bool{}
	for name := range actual {
		for _, secret := range desired[name].Options.Secrets {
			used[secret] = true
		}
	}
	files, err := os.ReadDir(f.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, file := range files {
		if !used[file.Name()] {
			err = errors.Join(err, os.Remove(filepath.Join(f.dir, file.Name())))
		}
	}
	return err
}
