//go:build unix

package alert

import (
	"bytes"
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/json"
	"os"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/wait"
)

const (
	defaultAfter = 2 * time.Minute
	// refreshRetry is the pause after an error, and while the receiver of this machine is not yet that of the cluster.
	refreshRetry = 5 * time.Second
)

// follower knows the receiver, also without a quorum: it keeps the setting of the cluster in an encrypted file.
//
// It also makes Config.Own the setting of the cluster, so that new machines and a restore have it. It does so if:
//
//   - Config.Own has another receiver than at the last start. Then an operator has just edited it.
//   - No command has set a receiver, and no machine with a receiver of its own comes before this one.
type follower struct {
	cfg   Config
	known atomic.Pointer[knownSettings] // nil until run has read the file
	saved *knownSettings                // the content of the file, or nil; owned by run
}

// knownSettings is immutable.
type knownSettings struct {
	Cluster *Stored `json:"cluster,omitempty"`
	// Own is Config.Own at the last contact with the store.
	Own Settings `json:"own"`
}

// settings returns the settings that count on this machine. isShared is true if the other machines have them, too.
func (f *follower) settings() (s Settings, isShared bool) {
	s = f.cfg.Own
	known := f.known.Load()
	isShared = known != nil && known.Cluster != nil
	if isShared && !(f.isEdited(known) && s.HasReceiver()) {
		s = known.Cluster.Settings
	}
	s.After = cmp.Or(s.After, f.cfg.Own.After, defaultAfter)
	return s, isShared
}

func (f *follower) isEdited(known *knownSettings) bool {
	return known.Own.URL != f.cfg.Own.URL || known.Own.Command != f.cfg.Own.Command
}

// run calls changed after each change of the settings, until ctx ends.
func (f *follower) run(ctx context.Context, changed func()) {
	f.saved = f.load()
	f.known.Store(cmp.Or(f.saved, &knownSettings{Own: f.cfg.Own}))
	changed()

	stale := make(chan struct{}, 1)
	var watch sync.WaitGroup
	defer watch.Wait()
	watch.Go(func() { f.cfg.Registry.WatchSecrets(ctx, func() { wait.Notify(stale) }) })
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-stale:
		case <-again:
		}
		before := f.known.Load()
		err := f.refresh(ctx)
		if !reflect.DeepEqual(before, f.known.Load()) {
			changed()
		}
		switch {
		case err != nil:
			f.cfg.Logger.Debug("failed to refresh the receiver of alerts, retrying", "err", err)
			again = time.After(refreshRetry)
		case !f.cfg.Own.HasReceiver():
			again = nil
		case f.known.Load().Cluster == nil:
			again = time.After(refreshRetry)
		default:
			again = wait.Beat(interval) // the machine before this one may leave
		}
	}
}

func (f *follower) refresh(ctx context.Context) error {
	shared, err := f.exchange(ctx)
	if err != nil {
		return err
	}
	next := &knownSettings{Cluster: shared, Own: f.cfg.Own}
	f.known.Store(next)
	if reflect.DeepEqual(next, f.saved) {
		return nil
	}
	if err := f.save(next); err != nil {
		return err
	}
	f.saved = next
	return nil
}

// exchange returns the setting of the cluster, after it has stored Config.Own if that is due.
func (f *follower) exchange(ctx context.Context) (*Stored, error) {
	reg := f.cfg.Registry
	own := f.cfg.Own
	stored, err := Read(ctx, reg)
	if err != nil {
		return nil, err
	}
	if stored == nil && !own.HasReceiver() {
		return nil, nil
	}
	repository, err := reg.Repository(ctx)
	if err != nil || repository.History.Drill { // a drill has the receiver of the live cluster
		return &Stored{}, err
	}
	isEdited := f.isEdited(f.known.Load())
	followsMachines := stored == nil || stored.FromMachine
	next := &Stored{Settings: own, FromMachine: true}
	switch {
	case isEdited && own.HasReceiver():
	case isEdited && followsMachines: // another machine may have a receiver, and then stores it
		next = nil
	case own.HasReceiver() && followsMachines && !reflect.DeepEqual(stored, next):
		machines, err := reg.Machines(ctx)
		if err != nil || !isSender(machines, f.cfg.MachineID, false) {
			return stored, err
		}
	default:
		return stored, nil
	}
	return next, Write(ctx, reg, next)
}

// load returns nil if the file is missing or damaged. The store then has the setting.
func (f *follower) load() *knownSettings {
	sealed, err := os.ReadFile(f.cfg.SettingsFile)
	if err != nil {
		return nil
	}
	aead, err := f.cipher()
	if err != nil {
		return nil
	}
	var known knownSettings
	text, err := aead.Open(nil, nil, sealed, nil)
	if err != nil || json.Unmarshal(text, &known) != nil {
		return nil
	}
	return &known
}

func (f *follower) save(known *knownSettings) error {
	aead, err := f.cipher()
	if err != nil {
		return err
	}
	text, _ := json.Marshal(known) // cannot fail
	sealed := aead.Seal(nil, nil, text, nil)
	return atomicfile.Write(f.cfg.SettingsFile, bytes.NewReader(sealed), atomicfile.Options{Mode: 0o600, Sync: true})
}

func (f *follower) cipher() (cipher.AEAD, error) {
	key, err := hkdf.Key(sha256.New, []byte(f.cfg.SecretKey), nil, "strake alerts", 32)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}
