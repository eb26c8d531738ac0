package api

import (
	"context"
	"crypto/subtle"
	"slices"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

// addOtherSecrets sets Risk.Secrets in a planned restore from another application. No value leaves the server.
func (s *Server) addOtherSecrets(ctx context.Context, m *record.Move) error {
	l, err := s.reg.Layout(ctx)
	if err != nil {
		return err
	}
	secrets := map[record.ApplicationName][]string{}
	for _, u := range l.Sorted {
		secrets[u.Application] = distinct.Append(secrets[u.Application], slices.Concat(u.Options.Secrets, u.Profile.Secrets)...)
	}
	v, _ := record.FindVolume(l.Volumes(), m.Volumes[0].Name, m.From) // the plan has found it
	source := m.Group.Source.Application
	for _, own := range slices.Sorted(slices.Values(secrets[v.Application])) {
		for _, other := range secrets[source] {
			if !layout.AreCounterparts(own, v.Application, other, source) {
				continue
			}
			a, errA := s.reg.Secret(ctx, own)
			b, errB := s.reg.Secret(ctx, other)
			if errA != nil || errB != nil || subtle.ConstantTimeCompare(a, b) == 0 { // in doubt, the user should look
				m.Risks[0].Secrets = distinct.Append(m.Risks[0].Secrets, own)
			}
		}
	}
	return nil
}
