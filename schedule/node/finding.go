//go:build linux

package node

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/record"
)

// Warnings are the findings that only one machine can make. Their JSON is the one that other versions read.
type Warnings []record.Finding

// sentWarning is the JSON of a warning in a Report.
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

// judge sets Problems and Warnings. It is the only list of findings: the command, the page, the API, alerts and
// metrics all show it. A cause comes before its effects. Only the data of a silent machine comes before that machine,
// because its finding tells what happens next.
func (s *Status) judge(now time.Time) {
	var causes, effects []record.Finding
	for _, m := range s.Machines {
		proxyFails := m.Traffic != nil && m.Traffic.Proxy != ""
		for _, n := range m.Conditions.Findings(m.Name) {
			if n.Code == code.CannotServe && !proxyFails { // a dead machine or unit may explain it
				effects = append(effects, n)
			} else {
				causes = append(causes, n)
			}
		}
		for _, n := range m.Warnings {
			n.Problem = n.Code == code.StoreSalvaged // no other finding knows of a unit whose record is lost
			causes = append(causes, n)
		}
	}
	var ofLostData, ofFleet []record.Finding
	for _, n := range s.Fleet.Findings() {
		if n.Code == code.VolumeUnreachable {
			ofLostData = append(ofLostData, n)
		} else {
			ofFleet = append(ofFleet, n)
		}
	}
	s.Problems, s.Warnings = splitFindings(slices.Concat(
		causes,
		ofLostData,
		s.machineProblems(),
		s.upgradeWarnings(),
		s.timingWarnings(),
		ofFleet,
		s.rebootWarnings(),
		s.judgeOS(),
		s.judgeServices(now),
		s.publicPortWarnings(),
		s.storeAccessWarnings(),
		effects,
		s.judgeV3(),
		s.alertWarnings(),
	))
	if cause := s.rootCause(); cause != nil {
		s.Problems, _ = splitFindings(cause)
	}
}

// Findings returns Problems and then Warnings.
func (s Status) Findings() []record.Finding { return slices.Concat(s.Problems, s.Warnings) }

// Findings implements [api.FindingSource] with Status.
func (c *Client) Findings(ctx context.Context) ([]record.Finding, error) {
	s, err := c.Status(ctx)
	return s.Findings(), err
}

func splitFindings(all []record.Finding) (problems, warnings []record.Finding) {
	for _, n := range all {
		if n.Problem {
			problems = append(problems, n)
		} else {
			warnings = append(warnings, n)
		}
	}
	return problems, warnings
}

// machineWarning returns a warning about the named machine as a whole.
func machineWarning(kind record.FindingCode, name, text, advice string) record.Finding {
	return record.Finding{Code: kind, Subject: name, Machine: name, Text: text, Advice: advice}
}

// machineProblem is like machineWarning.
func machineProblem(kind record.FindingCode, name, text, advice string) record.Finding {
	n := machineWarning(kind, name, text, advice)
	n.Problem = true
	return n
}
