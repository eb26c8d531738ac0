//go:build linux

package node

import (
	"context"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
)

// Problem is a finding: something is wrong, or will be at a known time.
type Problem struct {
	What string
	// Advice is the next step, worded for an operator who has the programs strake and fleetctl.
	Advice string
	// Code, Subject and Machine identify the finding, see [record.Notice].
	Code    record.FindingCode `json:",omitempty"`
	Subject string             `json:",omitempty"`
	Machine string             `json:",omitempty"`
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
		for _, n := range joinFindings(nil, m.Warnings) {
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

// Findings returns Problems and then Warnings, in the form of the API.
func (s Status) Findings() (all []api.Finding) {
	for _, n := range joinFindings(s.Problems, s.Warnings) {
		f := api.Finding{
			Code:    n.Code,
			Subject: n.Subject,
			Machine: n.Machine,
			Text:    n.Text,
			Advice:  n.Advice,
			Problem: n.Problem,
		}
		for _, service := range s.Services {
			if slices.Contains(service.problems, n) {
				f.Frontends = append(f.Frontends, service.Frontend)
			}
		}
		all = append(all, f)
	}
	return all
}

// Findings implements [api.FindingSource] with Status.
func (c *Client) Findings(ctx context.Context) ([]api.Finding, error) {
	s, err := c.Status(ctx)
	return s.Findings(), err
}

// splitFindings converts findings to the form of a Status or a Report.
func splitFindings(all []record.Finding) (problems, warnings []Problem) {
	for _, n := range all {
		p := Problem{Code: n.Code, Subject: n.Subject, Machine: n.Machine, What: n.Text, Advice: n.Advice}
		if n.Problem {
			problems = append(problems, p)
		} else {
			warnings = append(warnings, p)
		}
	}
	return problems, warnings
}

// joinFindings is the reverse of splitFindings.
func joinFindings(problems, warnings []Problem) (all []record.Finding) {
	for i, p := range slices.Concat(problems, warnings) {
		all = append(all, record.Finding{
			Code:    p.Code,
			Subject: p.Subject,
			Machine: p.Machine,
			Text:    p.What,
			Advice:  p.Advice,
			Problem: i < len(problems),
		})
	}
	return all
}

func (p Problem) id() code.ID {
	return code.ID{Code: string(p.Code), Subject: p.Subject, Machine: p.Machine}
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
