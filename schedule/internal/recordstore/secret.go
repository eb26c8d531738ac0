package recordstore

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// minSecretKey is the shortest Config.SecretKey, in bytes.
const minSecretKey = 22

// SetSecret encrypts a value and stores it. Units that name the secret in Secrets= get the value
// when the agent starts them the next time. An invalid name or size is an [*InvalidError].
func (r *Registry) SetSecret(ctx context.Context, name string, value []byte) error {
	if err := r.checkSecret(name, value); err != nil {
		return err
	}
	return r.writeSecret(ctx, r.keys.key(secretsDir, name), name, value)
}

func (r *Registry) checkSecret(name string, value []byte) error {
	if _, err := r.secretCipher(name); err != nil {
		return err
	}
	if len(value) == 0 || len(value) > record.MaxSecretBytes {
		return invalid.Errorf("secret %s must have 1 to %d bytes", name, record.MaxSecretBytes)
	}
	if name == LoginSecret {
		if err := checkLogin(value); err != nil {
			return invalid.Errorf("secret %s %w. Make it with: podman login --authfile FILE REGISTRY", name, err)
		}
	}
	return nil
}

func (r *Registry) writeSecret(ctx context.Context, key, name string, value []byte) error {
	aead, err := r.secretCipher(name)
	if err != nil {
		return err
	}
	_, err = r.set(ctx, key, base64.StdEncoding.EncodeToString(aead.Seal(nil, nil, value, nil)), 0)
	return err
}

// Secret reads and decrypts a secret. If it is missing or unreadable, the error is an [*InvalidError].
func (r *Registry) Secret(ctx context.Context, name string) ([]byte, error) {
	return r.readSecret(ctx, r.keys.key(secretsDir, name), name)
}

func (r *Registry) readSecret(ctx context.Context, key, name string) ([]byte, error) {
	aead, err := r.secretCipher(name)
	if err != nil {
		return nil, err
	}
	ev, err := r.read(ctx, key, false)
	if errors.Is(err, kv.ErrKeyNotFound) {
		return nil, invalid.Errorf("secret %s does not exist: create it with fleetctl secret set", name)
	}
	if err != nil {
		return nil, err
	}
	value, err := base64.StdEncoding.DecodeString(ev.Node.Value)
	if err == nil {
		value, err = aead.Open(nil, nil, value, nil)
	}
	if err != nil {
		return nil, invalid.Errorf("secret %s is damaged, or was encrypted with another key: %w", name, err)
	}
	return value, nil
}

// CompareSecret compares a value with a secret, which may be missing. It changes nothing.
func (r *Registry) CompareSecret(ctx context.Context, name string, value []byte) (record.SecretComparison, error) {
	if _, err := r.secretCipher(name); err != nil {
		return record.SecretComparison{}, err
	}
	stored, err := r.Secret(ctx, name)
	if _, isUnreadable := errors.AsType[*record.InvalidError](err); err != nil && !isUnreadable {
		return record.SecretComparison{}, err
	}
	isStored := err == nil && hmac.Equal(stored, value)
	fingerprint, err := r.fingerprint(name, value)
	return record.SecretComparison{IsStored: isStored, Fingerprint: fingerprint}, err
}

// fingerprint identifies a value. Only the key of the cluster can make it.
func (r *Registry) fingerprint(name string, value []byte) (string, error) {
	key, err := hkdf.Key(sha256.New, []byte(r.secretKey), nil, "fleet fingerprint "+name, 32)
	if err != nil {
		return "", err
	}
	mac := hmac.New(sha256.New, key)
	mac.Write(value)
	return hex.EncodeToString(mac.Sum(nil)[:12]), nil
}

// HasSecret reports whether a secret exists.
func (r *Registry) HasSecret(ctx context.Context, name string) (bool, error) {
	if unit.CheckSecretName(name) != nil {
		return false, nil
	}
	return r.exists(ctx, r.keys.key(secretsDir, name))
}

// WatchSecrets calls changed whenever a secret may have changed, and first when the watch has begun. It
// retries after errors, and returns when ctx ends.
func (r *Registry) WatchSecrets(ctx context.Context, changed func()) {
	for ctx.Err() == nil {
		watching, cancel := context.WithCancel(ctx)
		if w, err := r.store.Watch(watching, r.keys.key(secretsDir), kv.WatchOptions{Recursive: true}); err == nil {
			changed()
			for _, err := range w.Events {
				if err != nil {
					break
				}
				changed()
			}
		}
		cancel()
		_ = wait.Sleep(ctx, time.Second)
	}
}

// Secrets lists the secrets without their values, sorted by name.
func (r *Registry) Secrets(ctx context.Context) ([]record.SecretUse, error) {
	dir, err := r.read(ctx, r.keys.key(secretsDir), false)
	if err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
		return nil, err
	}
	units, err := r.Units(ctx)
	if err != nil {
		return nil, err
	}
	var all []record.SecretUse
	for _, n := range dir.Node.Nodes {
		use := record.SecretUse{Name: kv.Base(n.Key)}
		for _, u := range units {
			if u.DesiredState != record.Inactive && slices.Contains(slices.Concat(u.Options.Secrets, u.Profile.Secrets), use.Name) {
				use.Units = append(use.Units, u.Name)
			}
		}
		all = append(all, use)
	}
	return all, nil
}

// RemoveSecret removes a secret. It fails with an [*InvalidError] if the secret does not exist, or
// if a unit needs it: that unit could not move to another machine any more.
func (r *Registry) RemoveSecret(ctx context.Context, name string) error {
	all, err := r.Secrets(ctx)
	if err != nil {
		return err
	}
	switch i := slices.IndexFunc(all, func(s record.SecretUse) bool { return s.Name == name }); {
	case i < 0:
		return invalid.NotFoundf("secret %s does not exist", name)
	case len(all[i].Units) > 0:
		return invalid.Conflictf("secret %s is in use: unload or destroy %s first", name, all[i].Units[0])
	}
	return r.delete(ctx, r.keys.key(secretsDir, name), kv.DeleteOptions{})
}

// RekeySecrets encrypts all secrets with another Config.SecretKey. It is not atomic, so use it on a
// copy of the store.
func (r *Registry) RekeySecrets(ctx context.Context, newKey string) error {
	next := New(r.store, Config{Prefix: r.keys.key(), Timeout: r.timeout, SecretKey: newKey})
	all, err := r.Secrets(ctx)
	for _, s := range all {
		value, err := r.Secret(ctx, s.Name)
		if err == nil {
			err = next.SetSecret(ctx, s.Name, value)
		}
		if err != nil {
			return err
		}
	}
	if err != nil {
		return err
	}
	return r.rekeyKeptSecrets(ctx, next)
}

// secretCipher returns AES-256-GCM with a key for this name only, so that a value cannot be copied
// to another name.
func (r *Registry) secretCipher(name string) (cipher.AEAD, error) {
	if err := unit.CheckSecretName(name); err != nil {
		return nil, &record.InvalidError{Err: err}
	}
	if !r.hasSecretKey() {
		return nil, invalid.WithFlagf("secrets are disabled: {the server needs a registry.Config.SecretKey|fleetd needs a --secret-key-file} with at least %d characters", minSecretKey)
	}
	key, err := hkdf.Key(sha256.New, []byte(r.secretKey), nil, "fleet secret "+name, 32)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}
