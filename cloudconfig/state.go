package cloudconfig

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
)

// state records what earlier runs of [Apply] created on a machine. The file contains JSON and
// is readable only by root:
//
//	{
//	  "version": 1,
//	  "files": {"/etc/motd": {"sha256": "9f86...", "made": true, "owner": "core"}},
//	  "links": {"/etc/systemd/system/a.service": "/dev/null"},
//	  "users": {"toor": {"disabled": false}},
//	  "keys": {"toor": ["coreos-cloudinit"]},
//	  "authorized": {"toor": ["ssh-ed25519 AAAA toor@laptop"]},
//	  "enabled": {"a.service": "/etc"},
//	  "done": {"restart a.service": "0b7e..."}
//	}
//
// Apply writes the file twice: before the first step with everything that the plan will create,
// and after the last step with the actual result. Objects that are not in the file are never
// removed.
type state struct {
	Version int `json:"version"`
	// Files maps the path of a file to the hash of its content.
	Files map[string]fileState `json:"files,omitempty"`
	// Links maps the path of a link to its target.
	Links map[string]string `json:"links,omitempty"`
	// Users are the users that a run created.
	Users map[string]userState `json:"users,omitempty"`
	// Keys maps a user to the names of the key sets that a run wrote.
	Keys map[string][]string `json:"keys,omitempty"`
	// Authorized maps a user to the SSH keys in the configuration. Several configurations can
	// share a key set. Each configuration removes only its own keys.
	Authorized map[string][]string `json:"authorized,omitempty"`
	// Enabled maps an enabled unit to "/etc" or "/run".
	Enabled map[string]string `json:"enabled,omitempty"`
	// Done records commands that must not run twice. For the key "restart a.service", the value
	// is the boot ID of the kernel. For the key "password ann", it is the hash of the initial
	// password.
	Done map[string]string `json:"done,omitempty"`
}

type fileState struct {
	SHA256 string `json:"sha256"`
	// Made is false if the file existed before the first run. Then it is never removed.
	Made  bool   `json:"made"`
	Owner string `json:"owner,omitempty"` // as in the configuration
}

type userState struct {
	// Disabled is true after a run disabled the user.
	Disabled bool `json:"disabled"`
	// Unfinished is true until useradd succeeds, and while a run creates the home directory again.
	// If that run was killed, parts of the user can be missing.
	Unfinished bool `json:"unfinished,omitempty"`
}

const stateVersion = 1

// readState reads a state file. If the file does not exist, the state is empty.
func readState(v fsView, name string) (*state, error) {
	s := &state{Version: stateVersion}
	text, err := v.read(name)
	if errors.Is(err, fs.ErrNotExist) {
		return s.clone(), nil
	}
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, s); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if s.Version != stateVersion {
		return nil, fmt.Errorf("%s: version %d is not supported (want %d)", name, s.Version, stateVersion)
	}
	return s.clone(), nil
}

// otherStates merges the states of all other configurations of the machine. It skips invalid state
// files and reports them in the error; the result is still usable.
func otherStates(v fsView, own string) (*state, error) {
	all := (&state{}).clone()
	dir, err := v.resolve(path.Dir(own), true)
	if err != nil {
		return all, err
	}
	files, err := fs.ReadDir(v.root, dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return all, err
	}
	var errs []error
	for _, f := range files {
		if path.Ext(f.Name()) != ".json" || f.Name() == path.Base(own) {
			continue
		}
		s, err := readState(v, path.Join(path.Dir(own), f.Name()))
		if err != nil {
			errs = append(errs, err)
			continue
		}
		all.join(s)
	}
	return all, errors.Join(errs...)
}

// join adds the entries of another state.
func (s *state) join(other *state) {
	maps.Copy(s.Files, other.Files)
	maps.Copy(s.Links, other.Links)
	maps.Copy(s.Users, other.Users)
	maps.Copy(s.Enabled, other.Enabled)
	for user, sets := range other.Keys {
		s.Keys[user] = append(s.Keys[user], sets...)
	}
	for user, keys := range other.Authorized {
		s.Authorized[user] = append(s.Authorized[user], keys...)
	}
}

// clone returns a copy. All maps of the copy are non-nil.
func (s *state) clone() *state {
	c := &state{
		Version: s.Version,
		Files:   make(map[string]fileState), Links: make(map[string]string), Users: make(map[string]userState),
		Keys: make(map[string][]string), Authorized: make(map[string][]string), Enabled: make(map[string]string), Done: make(map[string]string),
	}
	maps.Copy(c.Files, s.Files)
	maps.Copy(c.Links, s.Links)
	maps.Copy(c.Users, s.Users)
	for user, sets := range s.Keys {
		c.Keys[user] = slices.Clone(sets)
	}
	for user, keys := range s.Authorized {
		c.Authorized[user] = slices.Clone(keys)
	}
	maps.Copy(c.Enabled, s.Enabled)
	maps.Copy(c.Done, s.Done)
	return c
}

// text returns the content of the state file.
func (s *state) text() string {
	text, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		panic("cloudconfig: state is not JSON: " + err.Error()) // cannot happen: every field can be encoded
	}
	return string(text) + "\n"
}

// addKeys records a key set of a user.
func (s *state) addKeys(user, set string) {
	if !slices.Contains(s.Keys[user], set) {
		s.Keys[user] = slices.Sorted(slices.Values(append(slices.Clone(s.Keys[user]), set)))
	}
}

// authorize records keys that the configuration contains for a user.
func (s *state) authorize(user string, keys []string) {
	for _, key := range keys {
		if !slices.Contains(s.Authorized[user], key) {
			s.Authorized[user] = append(s.Authorized[user], key)
		}
	}
}

func (s *state) removeKeys(user, set string) {
	s.Keys[user] = slices.DeleteFunc(slices.Clone(s.Keys[user]), func(other string) bool { return other == set })
	if len(s.Keys[user]) == 0 {
		delete(s.Keys, user)
		delete(s.Authorized, user)
	}
}

// stateFile returns the path of the state file for a configuration. If the name is too long for a
// file name, stateFile truncates it and adds a hash.
func stateFile(workspace, name string) string {
	const longest = 200
	file := strings.TrimLeft(url.PathEscape(name), ".")
	if len(file) > longest {
		file = file[:longest] + "-" + hashDigits(name)
	}
	return path.Join(workspace, "state", file+".json")
}

// hashDigits returns a hash with ten decimal digits.
func hashDigits(content string) string {
	sum := sha256.Sum256([]byte(content))
	return strconv.FormatUint(1e9+binary.BigEndian.Uint64(sum[:])%9e9, 10)
}

func hashOf(content string) string {
	sum := sha256.Sum256([]byte(content))
	return hex.EncodeToString(sum[:])
}
