//go:build linux

package diagnosis

import (
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/internal/status/alert"
	"github.com/strakeproject/strake/schedule/record"
)

// alertWarnings warns if a cluster has something to lose, and its problems would reach no person.
func (s Status) alertWarnings() []record.Finding {
	hasReceiver := slices.ContainsFunc(s.Machines, func(m MachineStatus) bool { return m.Alerts != nil })
	if s.Alerts != nil {
		hasReceiver = s.Alerts.HasReceiver()
	}
	hasSite := slices.ContainsFunc(s.Services, func(service ServiceStatus) bool { return service.Host != "" && !service.Stopped })
	hasData := slices.ContainsFunc(s.Volumes, func(v record.Volume) bool { return !v.Forgotten })
	needsReceiver := hasSite || hasData
	if hasReceiver || s.IsDrill() || !needsReceiver {
		return nil
	}
	return []record.Finding{{
		Code:   code.AlertsOff,
		Text:   "alerts have no receiver, so you get no message when something breaks",
		Advice: "Run: strake alerts --url WEBHOOK, or see strake alerts --help",
	}}
}

// AlertView returns the findings that alerts tell of.
func (s Status) AlertView() alert.View {
	if s.StoreErr != nil {
		return alert.View{NoQuorum: true, Problems: s.quorumAlert()}
	}
	v := alert.View{IsHidden: s.hides, Rebooting: slices.ContainsFunc(s.Machines, func(m MachineStatus) bool { return m.State == "rebooting" })}
	sendsNoAlert := func(n record.Finding) bool { return code.Of(n.Code).SendsNoAlert }
	v.Problems = slices.DeleteFunc(slices.Clone(s.Problems), sendsNoAlert)
	v.Warnings = slices.DeleteFunc(slices.Clone(s.Warnings), sendsNoAlert)
	return v
}

// hides reports whether a fault may go on, although the Status does not list it. Its alert then stays open.
func (s Status) hides(fault code.ID) bool {
	takesItsPlace := func(p record.Finding) bool { return status.IDOf(p).Hides(fault) }
	isItsSilentMachine := func(m MachineStatus) bool { return m.Name == fault.Machine && m.Err != nil }
	isItsUnprovenUnit := func(u record.UnitSummary) bool { return u.Name == fault.Subject && !trial.Works(u.Verdict) }
	switch {
	case s.rootCause() != nil:
		return true
	case slices.ContainsFunc(s.Problems, takesItsPlace), slices.ContainsFunc(s.Warnings, takesItsPlace):
		return true
	case slices.ContainsFunc(s.Machines, isItsSilentMachine):
		return true
	case fault.Code == code.CopyBehind:
		return s.isFilling(fault.Subject)
	}
	return slices.ContainsFunc(s.Fleet.Units, isItsUnprovenUnit)
}

// isFilling reports whether a machine gets a whole new copy of a volume, as it may for a copy that was behind.
func (s Status) isFilling(volume string) bool {
	for _, g := range s.Fleet.Layout.Groups {
		isItsGroup := len(g.Volumes) > 0 && g.Volumes[0].Name == volume
		if isItsGroup && slices.ContainsFunc(g.Holders, func(h record.Holder) bool { return h.Filling }) {
			return true
		}
	}
	return false
}

// quorumAlert describes the lost quorum, unless another machine reports it.
func (s Status) quorumAlert() []record.Finding {
	var silent []string
	isEarlier := true
	for _, m := range s.Machines {
		switch {
		case m.ID == s.Self.ID:
			isEarlier = false
		case m.Err != nil:
			silent = append(silent, m.Name)
		case m.Alerts != nil && (isEarlier || m.Alerts.NoQuorum || m.Failures[PartStore] == ""):
			return nil
		}
	}
	p := s.Problems[0] // a cause, or the problem of the store
	what := "no quorum on " + s.Self.Name + ": " + p.Message()
	if silent != nil {
		what += "; no response from " + strings.Join(silent, ", ")
	}
	return []record.Finding{{Code: code.NoQuorum, Text: what, Advice: p.Advice}}
}
