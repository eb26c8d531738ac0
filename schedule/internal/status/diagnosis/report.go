//go:build linux

package diagnosis

import (
	"encoding/json"
	"time"

	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/schedule/internal/sites/router"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/internal/status/alert"
	"github.com/strakeproject/strake/schedule/record"
)

// Details is the part of a machine's report that only the daemons read. Other versions read it, too.
// Its faults are not among the failures of the parts, which can roll back an update.
type Details struct {
	Applied  uint64 // raft index of the member, or 0
	PID      int
	Trusts   []trust.Machine
	MaxLevel int // see kv.MaxLevel
	// NoOSUpdates is true if the machine runs the image, and its update service is off.
	NoOSUpdates bool `json:",omitempty"`
	// Alerts is nil if the machine has no receiver.
	Alerts *alert.Report `json:",omitempty"`
	// Traffic is nil without Config.Services.
	Traffic *router.Report `json:",omitempty"`
	// V3 is nil on a spare.
	V3 *mvcc.Status `json:",omitempty"`
	// Other machines get Conditions and Warnings without the store.
	Conditions record.Conditions `json:",omitempty"`
	Warnings   Warnings          `json:",omitempty"`
	// StoreDamage is the reason why the member cannot run with its data, see [cluster.Node.Damaged].
	StoreDamage string `json:",omitempty"`
	// Integrity is zero on a spare.
	Integrity raftstore.Integrity `json:",omitzero"`
	// MTU is the MTU that the tunnel of the overlay assumes for the network below it. It is 0 without a tunnel.
	MTU int `json:",omitempty"`
	// Removed is true if the machine knows that it was removed from the cluster.
	Removed bool `json:",omitempty"`
	// CurrentFor is the time since the LastOutdated of the agent. It is nil on a witness.
	CurrentFor *time.Duration   `json:",omitempty"`
	Sites      sitecheck.Report `json:",omitzero"`
}

// Warnings are the findings that only one machine can make. Their JSON is the one that other versions read.
type Warnings []record.Finding

// sentWarning is the JSON of a warning in a report.
type sentWarning struct {
	What, Advice     string
	Code             record.FindingCode `json:",omitempty"`
	Subject, Machine string             `json:",omitempty"`
}

// MarshalJSON implements [json.Marshaler].
func (w Warnings) MarshalJSON() ([]byte, error) {
	var sent []sentWarning
	for _, n := range w {
		sent = append(sent, sentWarning{What: n.Message(), Advice: n.Advice, Code: n.Code, Subject: n.Subject, Machine: n.Machine})
	}
	return json.Marshal(sent)
}

// UnmarshalJSON implements [json.Unmarshaler].
func (w *Warnings) UnmarshalJSON(data []byte) error {
	var sent []sentWarning
	err := json.Unmarshal(data, &sent)
	*w = nil
	for _, n := range sent {
		*w = append(*w, record.Finding{Text: n.What, Advice: n.Advice, Code: n.Code, Subject: n.Subject, Machine: n.Machine})
	}
	return err
}
