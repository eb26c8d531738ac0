package tunnel

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"golang.org/x/crypto/ssh"
)

// signers returns the keys of the agent, followed by the keys of the key files. It reports keys that
// it cannot read only if there is no other key.
func (c *Client) signers(cfg Config) ([]ssh.Signer, error) {
	var all []ssh.Signer
	var failed error
	if c.agent != nil {
		var err error
		if all, err = c.agent.Signers(); err != nil {
			failed = fmt.Errorf("SSH agent: %w", err)
		}
	}
	for _, path := range cfg.KeyFiles {
		key, err := readKey(path, cfg.AskPassphrase)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", path, err))
			continue
		}
		public := key.PublicKey().Marshal()
		if !slices.ContainsFunc(all, func(s ssh.Signer) bool { return bytes.Equal(s.PublicKey().Marshal(), public) }) {
			all = append(all, key)
		}
	}
	if len(all) > 0 {
		return all, nil
	}
	return nil, failed
}

// readKey reads a key file. If the file has a passphrase, readKey does not ask for it yet.
func readKey(path string, ask func(path string) ([]byte, error)) (ssh.Signer, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	key, err := ssh.ParsePrivateKey(text)
	locked, ok := errors.AsType[*ssh.PassphraseMissingError](err)
	if !ok {
		return key, err
	}
	if locked.PublicKey == nil { // a file in PEM format
		public, err := os.ReadFile(path + ".pub")
		if err != nil {
			return nil, err
		}
		if locked.PublicKey, _, _, _, err = ssh.ParseAuthorizedKey(public); err != nil {
			return nil, err
		}
	}
	return &lockedKey{path: path, text: text, public: locked.PublicKey, ask: ask}, nil
}

// lockedKey is a key file with a passphrase. To avoid needless prompts, it asks for the
// passphrase only after a server has accepted the public key.
type lockedKey struct {
	path   string
	text   []byte
	public ssh.PublicKey
	ask    func(path string) ([]byte, error)
}

// PublicKey implements [ssh.Signer].
func (k *lockedKey) PublicKey() ssh.PublicKey { return k.public }

// Sign implements [ssh.Signer].
func (k *lockedKey) Sign(rand io.Reader, data []byte) (*ssh.Signature, error) {
	return k.SignWithAlgorithm(rand, data, "")
}

// SignWithAlgorithm implements [ssh.AlgorithmSigner]. Without it, RSA keys would sign with SHA-1,
// which servers refuse.
func (k *lockedKey) SignWithAlgorithm(rand io.Reader, data []byte, algorithm string) (*ssh.Signature, error) {
	passphrase, err := k.ask(k.path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", k.path, err)
	}
	key, err := ssh.ParsePrivateKeyWithPassphrase(k.text, passphrase)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", k.path, err)
	}
	return key.(ssh.AlgorithmSigner).SignWithAlgorithm(rand, data, algorithm)
}
