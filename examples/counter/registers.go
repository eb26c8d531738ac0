package main

import (
	"encoding/json"
	"io"
	"maps"
	"sync"

	"github.com/strakeproject/strake/raftstore"
)

// registers is the replicated state: numbers by name. A register is 0 until it is written.
// raftstore.InMemory builds a state machine from the methods `apply`, `save` and `load`.
type registers struct {
	mu     sync.RWMutex // guards the rest
	index  uint64       // of the log entry with the latest command
	values map[string]int64
}

func newRegisters() *registers { return &registers{values: make(map[string]int64)} }

// command is a command in the log, as JSON.
type command struct {
	Op    string // "add", "set", or "cas": set if the register holds Old
	Name  string
	Value int64
	Old   int64 `json:",omitempty"`
}

// result is the result of a command, as JSON.
type result struct {
	Old     int64 `json:"old"`   // what the register held before
	Value   int64 `json:"value"` // what it holds now
	Changed bool  `json:"changed"`
	// Refused explains why the command is invalid. It is part of the result and not a Go error,
	// because an error from the state machine would stop every member.
	Refused string `json:"refused,omitempty"`
}

// apply must be deterministic, so it uses only the command and the state.
func (r *registers) apply(c raftstore.Command) []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.index = c.Index
	b, err := json.Marshal(r.do(c.Data))
	if err != nil {
		panic(err) // a result is a plain struct
	}
	return b
}

func (r *registers) do(data []byte) result {
	var c command
	if err := json.Unmarshal(data, &c); err != nil {
		return result{Refused: "not a command"}
	}
	old := r.values[c.Name]
	value := c.Value
	switch {
	case c.Op == "add":
		value += old // an overflow wraps around on every member
	case c.Op == "set":
	case c.Op == "cas" && old == c.Old:
	case c.Op == "cas":
		return result{Old: old, Value: old}
	default:
		return result{Old: old, Value: old, Refused: "no such operation"}
	}
	r.values[c.Name] = value
	return result{Old: old, Value: value, Changed: true}
}

// image is the saved state.
type image struct {
	Index  uint64
	Values map[string]int64
}

func (r *registers) save(w io.Writer) error { return json.NewEncoder(w).Encode(r.all()) }

func (r *registers) load(from io.Reader) error {
	var im image
	if err := json.NewDecoder(from).Decode(&im); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.index, r.values = im.Index, im.Values
	return nil
}

// get returns a register of this member's state. To see all acknowledged writes, call
// Node.ReadBarrier first.
func (r *registers) get(name string) int64 {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.values[name]
}

// all returns all registers of this member's state.
func (r *registers) all() image {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return image{r.index, maps.Clone(r.values)}
}
