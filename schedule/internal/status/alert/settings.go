package alert

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// settingsSecret has the Stored settings as JSON.
const settingsSecret = "strake-alerts"

// Settings has the fields of node.AlertConfig.
type Settings struct {
	URL     string        `json:"url,omitempty"`
	Command string        `json:"command,omitempty"`
	After   time.Duration `json:"after,omitempty"`
}

// HasReceiver reports whether alerts go anywhere.
func (s Settings) HasReceiver() bool { return s.URL != "" || s.Command != "" }

// Stored is the setting of a cluster. A value without a receiver turns the alerts off, whatever the machines have.
type Stored struct {
	Settings
	// FromMachine is true if the settings come from the configuration of a machine, and not from a command.
	FromMachine bool `json:"fromMachine,omitempty"`
}

// Read returns nil if the cluster has no setting, or a damaged one.
func Read(ctx context.Context, reg *recordstore.Registry) (*Stored, error) {
	if exists, err := reg.HasSecret(ctx, settingsSecret); !exists {
		return nil, err
	}
	text, err := reg.Secret(ctx, settingsSecret)
	if _, isDamaged := errors.AsType[*record.InvalidError](err); err != nil && !isDamaged {
		return nil, err
	}
	var s Stored
	if json.Unmarshal(text, &s) != nil {
		return nil, nil
	}
	return &s, nil
}

// Write replaces the setting of a cluster. nil deletes it.
func Write(ctx context.Context, reg *recordstore.Registry, s *Stored) error {
	if s == nil {
		return reg.RemoveSecret(ctx, settingsSecret)
	}
	text, _ := json.Marshal(s) // cannot fail
	return reg.SetSecret(ctx, settingsSecret, text)
}
