//go:build linux

package daemon

import (
	"errors"
	"log/slog"
	"os"
	"sync"

	"github.com/strakeproject/strake/internal/host/fdstore"
)

// fileStore keeps files open while flanneld restarts. systemd holds them if the unit has
// FileDescriptorStoreMax=.
type fileStore struct {
	log     *slog.Logger
	systemd fdstore.Notifier

	mu     sync.Mutex
	files  map[string]*os.File // guarded by mu
	owners map[string]string   // prefix of the last network that has used a file; guarded by mu
}

func newFileStore(cfg Config) *fileStore {
	s := &fileStore{log: cfg.Logger, systemd: fdstore.Notifier(cfg.NotifySocket), files: map[string]*os.File{}, owners: map[string]string{}}
	for _, f := range cfg.Files {
		s.files[f.Name()] = f
	}
	return s
}

// keep is the dataplane.Config.Keep of the network with the given prefix.
func (s *fileStore) keep(prefix, name string, open func() (*os.File, error)) (*os.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.files[name] == nil {
		f, err := open()
		if err != nil {
			return nil, err
		}
		if err := s.systemd.Add(name, f.Fd()); err != nil {
			s.log.Warn("failed to pass a file to systemd: a restart will lose packets", "err", err)
		}
		s.files[name] = f
	}
	s.owners[name] = prefix
	return s.files[name], nil
}

// close closes all files. systemd keeps its copies.
func (s *fileStore) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.files {
		f.Close()
	}
	clear(s.files)
}

// release closes the files of a network, here and in systemd. This frees the port of a socket.
func (s *fileStore) release(prefix string) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, f := range s.files {
		if s.owners[name] == prefix {
			delete(s.owners, name)
			delete(s.files, name)
			err = errors.Join(err, s.systemd.Remove(name), f.Close())
		}
	}
	return err
}
