package flanneld

import (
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

	mu    sync.Mutex
	files map[string]*os.File // guarded by mu
}

func openFileStore(log *slog.Logger) *fileStore {
	s := &fileStore{log: log, files: map[string]*os.File{}}
	for _, f := range activation.Files(true) {
		s.files[f.Name()] = f
	}
	return s
}

// keep is a udp.KeepFunc.
func (s *fileStore) keep(name string, open func() (*os.File, error)) (*os.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.files[name] == nil {
		f, err := open()
		if err != nil {
			return nil, err
		}
		if err := sendToSystemd(name, f); err != nil {
			s.log.Warn("failed to pass a file to systemd: a restart will lose packets", "err", err)
		}
		s.files[name] = f
	}
	return s.files[name], nil
}

func sendToSystemd(name string, f *os.File) error {
	address := os.Getenv("NOTIFY_SOCKET")
	if address == "" {
		return nil
	}
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	return unix.Sendmsg(socket, []byte("FDSTORE=1\nFDNAME="+name), unix.UnixRights(int(f.Fd())), &unix.SockaddrUnix{Name: address}, 0)
}
