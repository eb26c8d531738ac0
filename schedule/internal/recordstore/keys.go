package recordstore

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/unit"
)

// keyLayout builds and parses the keys of the registry. Its value is the root key.
//
// The keys of fleet 1.0:
//
//	<root>/unit/<hash>                    text of a unit file
//	<root>/job/<unit>/object              name of the unit and hash of its file
//	<root>/job/<unit>/target-state        desired state
//	<root>/job/<unit>/target              machine that the unit is scheduled to
//	<root>/job/<unit>/job-state           machine that has launched the unit; has a TTL
//	<root>/states/<unit>/<machine>        systemd's state of the unit; has a TTL
//	<root>/machines/<machine>/object      description of a machine; has a TTL
//	<root>/machines/<machine>/metadata/…  metadata set at run time
//	<root>/engine/version                 lowest engine version that may lead
//	<root>/lease/engine-leader            the leading engine; has a TTL
//
// Additions, which fleet 1.0 ignores:
//
//	<root>/job/<unit>/pin                 machine that the unit is pinned to
//	<root>/job/<unit>/ports/<machine>     dynamic ports of the unit on that machine
//	<root>/job/<unit>/rollout             replacement of the unit's file
//	<root>/job/<unit>/hold                see Registry.BeginBatch; has a TTL
//	<root>/job/<unit>/start               see Registry.RequestStart; has a TTL
//	<root>/job/<unit>/runs                see JobRun
//	<root>/job/<unit>/guest               see SecondRun
//	<root>/job/<unit>/application         see Registry.SetApplication
//	<root>/job/<unit>/supplies/<machine>  see Supply
//	<root>/images/<hash>                  see imagesValue
//	<root>/lease/unit/<unit>              see UnitLease
//	<root>/moves/<unit>,<cause>           see Move; has a TTL when it has ended
//	<root>/volumes/<hash of name>         machines that have the data of a volume
//	<root>/groups/<ID>                    see VolumeGroup
//	<root>/groups/repository              see Repository
//	<root>/groups/removal-<ID>            see record.Removal; has a TTL
//	<root>/machines/<machine>/state       "cordoned" or "draining"
//	<root>/machines/<machine>/name        see Names
//	<root>/machines/<machine>/units       see unitList
//	<root>/engine/rebalance               request to the engine; has a TTL
//	<root>/own-images/<hash of file>      left by version 0.4.0; Collect deletes it
//	<root>/loaded-images/<hash of name>   see LoadedImage
//	<root>/secrets/<name>                 encrypted value of a secret
//	<root>/applications/<hash of name>    see release.History
//	<root>/lease/commit                   see Registry.exclusively; has a TTL
//	<root>/releases/<ID>                  see release.Content
//	<root>/secret-versions/<ID>-<name>    encrypted value of a secret in a release
//	<root>/traces/<hash of name>          see remains.Traces
//	<root>/events/<hash of ID>            see Event
//	<root>/roster/<machine>               the machine as the events have last described it
type keyLayout string

// The directories below the root.
const (
	filesDir    = "unit"
	unitsDir    = "job"
	statesDir   = "states"
	machinesDir = "machines"
	secretsDir  = "secrets"
	engineDir   = "engine"
	movesDir    = "moves"
	volumesDir  = "volumes"
	groupsDir   = "groups"
	eventsDir   = "events"
	rosterDir   = "roster"
	imagesDir   = "images"
	ownDir      = "own-images"
	loadedDir   = "loaded-images"

	applicationsDir   = "applications"
	releasesDir       = "releases"
	secretVersionsDir = "secret-versions"
	tracesDir         = "traces"
)

// The keys of a unit, of a machine, and of the engine.
const (
	objectKey       = "object"
	desiredStateKey = "target-state"
	scheduledKey    = "target"
	launchedKey     = "job-state"
	pinKey          = "pin"
	portsKey        = "ports"
	rolloutKey      = "rollout"
	batchKey        = "hold"
	startKey        = "start"
	runsKey         = "runs"
	secondRunKey    = "guest"
	applicationKey  = "application"
	suppliesKey     = "supplies"

	metadataKey     = "metadata"
	machineStateKey = "state"
	machineNameKey  = "name"
	unitListKey     = "units"

	rebalanceKey  = "rebalance"
	repositoryKey = "repository"
)

func (l keyLayout) key(segments ...string) string {
	return string(l) + "/" + strings.Join(segments, "/")
}

func (l keyLayout) files() string { return l.key(filesDir) }

func (l keyLayout) file(h unit.Hash) string { return l.key(filesDir, h.String()) }

func (l keyLayout) units() string { return l.key(unitsDir) }

func (l keyLayout) unit(name string) string { return l.key(unitsDir, name) }

func (l keyLayout) object(unit string) string { return l.key(unitsDir, unit, objectKey) }

func (l keyLayout) desiredState(unit string) string { return l.key(unitsDir, unit, desiredStateKey) }

func (l keyLayout) scheduled(unit string) string { return l.key(unitsDir, unit, scheduledKey) }

func (l keyLayout) launched(unit string) string { return l.key(unitsDir, unit, launchedKey) }

func (l keyLayout) pin(unit string) string { return l.key(unitsDir, unit, pinKey) }

func (l keyLayout) ports(unit, machine string) string {
	return l.key(unitsDir, unit, portsKey, machine)
}

func (l keyLayout) rollout(unit string) string { return l.key(unitsDir, unit, rolloutKey) }

func (l keyLayout) states() string { return l.key(statesDir) }

func (l keyLayout) unitStates(unit string) string { return l.key(statesDir, unit) }

func (l keyLayout) state(unit, machine string) string { return l.key(statesDir, unit, machine) }

func (l keyLayout) machines() string { return l.key(machinesDir) }

func (l keyLayout) machine(id string) string { return l.key(machinesDir, id) }

func (l keyLayout) machineObject(id string) string { return l.key(machinesDir, id, objectKey) }

func (l keyLayout) machineName(id string) string { return l.key(machinesDir, id, machineNameKey) }

func (l keyLayout) machineState(id string) string { return l.key(machinesDir, id, machineStateKey) }

func (l keyLayout) metadata(id, key string) string { return l.key(machinesDir, id, metadataKey, key) }

func (l keyLayout) unitList(id string) string { return l.key(machinesDir, id, unitListKey) }

func (l keyLayout) engine() string { return l.key(engineDir) }

func (l keyLayout) engineVersion() string { return l.key(engineDir, "version") }

func (l keyLayout) rebalance() string { return l.key(engineDir, rebalanceKey) }

func (l keyLayout) lease() string { return l.key("lease", "engine-leader") }

// path is a key below the root, split into its segments. Missing segments are empty.
type path struct {
	dir   string // unitsDir, statesDir, ...
	name  string // unit name, machine ID or rebalanceKey
	field string // objectKey, ...; below statesDir a machine ID
	item  string // below portsKey and suppliesKey a machine ID; below metadataKey a metadata key
}

// parse splits a key. It returns the zero path if the key is not below the root or has too
// many segments.
func (l keyLayout) parse(key string) path {
	if !kv.Below(key, string(l)) || key == string(l) {
		return path{}
	}
	segments := strings.Split(key[len(l)+1:], "/")
	if len(segments) > 4 {
		return path{}
	}
	segments = append(segments, "", "", "")
	return path{segments[0], segments[1], segments[2], segments[3]}
}

// checkSegment checks that s can be one segment of a key. The store hides keys that
// begin with an underscore, so a unit with such a name would never be listed.
func checkSegment(what, s string) error {
	switch {
	case s == "":
		return invalid.Errorf("%s cannot be empty", what)
	case strings.HasPrefix(s, "_"):
		return invalid.Errorf("%s cannot start in %q", what, "_")
	case s == "." || s == ".." || strings.Contains(s, "/"):
		return invalid.Errorf("invalid %s: %q", what, s)
	}
	return nil
}

// checkKey checks a unit name and a machine ID for use in a key.
func checkKey(unit, machine string) error {
	if err := checkSegment("unit name", unit); err != nil {
		return err
	}
	return checkSegment("machine ID", machine)
}

// encode returns v as JSON, with <, > and & unescaped. It panics if v cannot be encoded.
func encode(v any) string {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		panic(fmt.Sprintf("registry: encode %T: %v", v, err))
	}
	return string(bytes.TrimSuffix(b.Bytes(), []byte("\n")))
}
