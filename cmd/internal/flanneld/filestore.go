package flanneld

import (
	"errors"
	"log/slog"
	"os"
	"sync"

	"github.com/coreos/go-systemd/v22/activation"
	"golang.org/x/sys/unix"
)

// fileStore keeps files open while flanneld restarts. systemd holds them if the unit has
// FileDescriptorStoreMax=.
type fileStore struct {
	log *slog.Logger

	mu     sync.Mutex
	files  map[string]*os.File // guarded by mu
	owners map[string]string   // prefix of the last network that has used a file; guarded by mu
}

func openFileStore(log *slog.Logger) *fileStore {
	s := &fileStore{log: log, files: map[string]*os.File{}, owners: map[string]string{}}
	for _, f := range activation.Files(true) {
		s.files[f.Name()] = f
	}
	return s
}

// keep is the udp.KeepFunc of the network with the given prefix.
func (s *fileStore) keep(prefix, name string, open func() (*os.File, error)) (*os.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.files[name] == nil {
		f, err := open()
		if err != nil {
			return nil, err
		}
		if err := sendToSystemd("FDSTORE=1\nFDNAME="+name, unix.UnixRights(int(f.Fd()))); err != nil {
			s.log.Warn("failed to pass a file to systemd: a restart will lose packets", "err", err)
		}
		s.files[name] = f
	}
	s.owners[name] = prefix
	return s.files[name], nil
}

// release closes the files of a network, here and in systemd. This frees the port of a socket.
func (s *fileStore) release(prefix string) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, f := range s.files {
		if s.owners[name] == prefix {
			delete(s.owners, name)
			delete(s.files, name)
			err = errors.Join(err, sendToSystemd("FDSTOREREMOVE=1\nFDNAME="+name, nil), f.Close())
		}
	}
	return err
}

func sendToSystemd(message string, rights []byte) error {
	address := os.Getenv("NOTIFY_SOCKET")
	if address == "" {
		return nil
	}
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	return unix.Sendmsg(socket, []byte(message), rights, &unix.SockaddrUnix{Name: address}, 0)
}
