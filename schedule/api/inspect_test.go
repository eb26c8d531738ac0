package api_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/unit"
)

// fullMachine has each volume, and counts the questions.
type fullMachine struct {
	backend.ImageSource
	backend.VolumeInspector
	questions atomic.Int32
}

func (m *fullMachine) FindVolumes(_ context.Context, _ string, names []string) (map[string]unit.VolumePresence, error) {
	m.questions.Add(1)
	found := map[string]unit.VolumePresence{}
	for _, name := range names {
		found[name] = unit.VolumePresence{Exists: true}
	}
	return found, nil
}

func TestASearchForManyVolumesTakesFewRequests(t *testing.T) {
	for _, c := range []struct {
		prefix              string
		count, maxQuestions int
	}{
		{"shop_v", 1000, 1},
		{strings.Repeat("/ü", 1000), 50, 17},
	} {
		machine := &fullMachine{}
		client := connect(t, recordstore.New(openStore(t), recordstore.Config{}), api.ServerConfig{Backend: backend.Sources{Images: machine}})
		var names []string
		for i := range c.count {
			names = append(names, fmt.Sprint(c.prefix, i))
		}
		found, err := client.FindVolumes(t.Context(), "m1", names)
		if questions := int(machine.questions.Load()); err != nil || len(found) != c.count || questions > c.maxQuestions {
			t.Errorf("%.10s: got %d answers in %d requests, %v, want %d in at most %d", c.prefix, len(found), questions, err, c.count, c.maxQuestions)
		}
	}
}
