package overlay

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// backendKeys lists the keys that the backends of this module read. Other backends may have any keys.
var backendKeys = map[string][]string{
	"":          {"Type"},
	"alloc":     {"Type"},
	"host-gw":   {"Type"},
	"udp":       {"Type", "Port"},
	"vxlan":     {"Type", "VNI", "Port", "GBP", "DirectRouting", "MTU"},
	"wireguard": {"Type", "ListenPort", "PSK", "PersistentKeepaliveInterval", "MTU"},
}

// describeUnknownKeys returns a warning about the keys in the JSON of c that have no effect, or "". Such
// keys are not errors, because other hosts may run a version that reads them.
func (c *NetworkConfig) describeUnknownKeys(data []byte) string {
	var known []string
	for field := range reflect.TypeFor[configJSON]().Fields() {
		known = append(known, field.Name)
	}
	warnings := unknownKeys(data, "", known)
	if known, ok := backendKeys[c.BackendType]; ok {
		warnings = append(warnings, unknownKeys(c.BackendOptions, "Backend.", known)...)
	}
	return strings.Join(warnings, "; ")
}

func unknownKeys(data []byte, prefix string, known []string) (warnings []string) {
	var object map[string]json.RawMessage
	if json.Unmarshal(data, &object) != nil {
		return nil // the object is absent
	}
	for _, key := range slices.Sorted(maps.Keys(object)) {
		distance := func(name string) int { return editDistance(strings.ToLower(key), strings.ToLower(name)) }
		nearest := slices.MinFunc(known, func(a, b string) int { return distance(a) - distance(b) })
		switch d := distance(nearest); {
		case d > 2:
			warnings = append(warnings, fmt.Sprintf("unknown key %q (known: %s)", prefix+key, strings.Join(known, ", ")))
		case d > 0:
			warnings = append(warnings, fmt.Sprintf("unknown key %q (did you mean %q?)", prefix+key, nearest))
		}
	}
	return warnings
}

// editDistance returns the Levenshtein distance. Unlike usertext.Suggest, it counts a swap as two edits.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0]++
		for j := range len(b) {
			if a[i] != b[j] {
				diagonal++
			}
			diagonal, row[j+1] = row[j+1], min(diagonal, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
