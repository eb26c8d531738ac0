package httppeer

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/raftstore/internal/durable"
)

// A snapshot has a connection of its own, upgraded like a stream, on which both sides
// send frames:
//
//	sender    manifest: the raft message, and name, size and CRC-32C of each file
//	receiver  reply: the names of the files that it still needs; it has the others
//	          from an earlier attempt
//	sender    the bytes of those files, in that order, in frames of at most maxChunk
//	receiver  reply: all files are synced, and the node has accepted the snapshot
//
// The receiver can refuse at any time with a reply that contains an error. While it is
// busy, it sends an empty frame every keepaliveInterval.
const (
	snapshotPath = "/raft/v1/snapshot"
	maxChunk     = 256 << 10
	minChunk     = 4 << 10
	// receiverTimeout is how long the sender waits for a frame of the receiver.
	// senderTimeout is how long the receiver waits for a frame of the sender. It is
	// longer, because a sender that waits for its disk or its rate limit sends
	// nothing.
	receiverTimeout = 10 * keepaliveInterval
	senderTimeout   = 30 * keepaliveInterval
)

// manifest describes a snapshot.
type manifest struct {
	Head  []byte         `json:"head"`
	Files []manifestFile `json:"files"`
}

type manifestFile struct {
	Name string `json:"name"` // below the directory, with slashes
	Size int64  `json:"size"`
	CRC  uint32 `json:"crc32c"`
}

// reply is a message from the receiver.
type reply struct {
	Need []string `json:"need,omitempty"`
	Done bool     `json:"done,omitempty"`
	Err  string   `json:"err,omitempty"`
}

// validate checks that all file names are unique and stay below the directory, and
// that no file is also the directory of another file.
func (m *manifest) validate() error {
	files, dirs := make(map[string]bool), make(map[string]bool)
	for _, f := range m.Files {
		switch {
		case !fs.ValidPath(f.Name) || f.Name == "." || !filepath.IsLocal(filepath.FromSlash(f.Name)):
			return fmt.Errorf("invalid file name %q", f.Name)
		case files[f.Name]:
			return fmt.Errorf("duplicate file %q", f.Name)
		case f.Size < 0:
			return fmt.Errorf("file %q has %d bytes", f.Name, f.Size)
		}
		files[f.Name] = true
		for dir := path.Dir(f.Name); dir != "."; dir = path.Dir(dir) {
			dirs[dir] = true
		}
	}
	for dir := range dirs {
		if files[dir] {
			return fmt.Errorf("%q is a file and a directory", dir)
		}
	}
	return nil
}

// listFiles returns name, size and checksum of all files below dir.
func listFiles(ctx context.Context, dir string) ([]manifestFile, error) {
	var files []manifestFile
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		if !d.Type().IsRegular() {
			return fmt.Errorf("%s is neither file nor directory", path)
		}
		name, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		size, crc, err := checksum(ctx, path)
		files = append(files, manifestFile{filepath.ToSlash(name), size, crc})
		return err
	})
	return files, err
}

func checksum(ctx context.Context, path string) (size int64, crc uint32, err error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, 0, err
	}
	defer f.Close()
	buf := make([]byte, maxChunk)
	for {
		if err := ctx.Err(); err != nil {
			return 0, 0, err
		}
		n, err := f.Read(buf)
		size += int64(n)
		crc = crc32.Update(crc, castagnoli, buf[:n])
		switch {
		case errors.Is(err, io.EOF):
			return size, crc, nil
		case err != nil:
			return 0, 0, err
		}
	}
}

// rateLimiter limits the rate of a snapshot, so that it does not slow down the log on
// the same disk and network.
type rateLimiter struct {
	rate  int64 // bytes per second; 0 for no limit
	start time.Time
	sent  int64
}

func newRateLimiter(rate int64) *rateLimiter { return &rateLimiter{rate: rate, start: time.Now()} }

// chunkSize returns how many bytes to send at a time.
func (l *rateLimiter) chunkSize() int {
	if l.rate == 0 {
		return maxChunk
	}
	return int(min(max(l.rate/8, minChunk), maxChunk))
}

// wait records that n bytes were sent, and waits until the rate limit allows more.
func (l *rateLimiter) wait(ctx context.Context, n int) error {
	if l.rate == 0 {
		return ctx.Err()
	}
	l.sent += int64(n)
	due := time.Duration(float64(l.sent) / float64(l.rate) * float64(time.Second))
	delay := due - time.Since(l.start)
	if delay < 10*time.Millisecond {
		return ctx.Err()
	}
	return wait.Sleep(ctx, delay)
}

// SendSnapshot sends the files below dir to a peer, at most at Config.SnapshotRate.
// After a failure the next attempt skips the files that have arrived.
func (t *Transport) SendSnapshot(ctx context.Context, to uint64, head []byte, dir string) error {
	m := manifest{Head: head}
	var err error
	if m.Files, err = listFiles(ctx, dir); err != nil {
		return fmt.Errorf("httppeer: read snapshot: %w", err)
	}
	err = t.callPeer(ctx, to, func(ctx context.Context, p *peer) error {
		conn, _, err := t.dial(ctx, p, snapshotPath, "")
		if err != nil {
			return err
		}
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		return newSnapshotSender(t, conn).send(ctx, m, dir)
	})
	if err != nil {
		return fmt.Errorf("httppeer: send snapshot to %x: %w", to, errors.Join(err, ctx.Err()))
	}
	return nil
}

// snapshotSender is one attempt to send a snapshot. The caller's goroutine writes, and
// another one reads the replies, so that a refusal stops the transfer at once.
type snapshotSender struct {
	conn    *timeoutConn
	limiter *rateLimiter
	frame   []byte // buffer for header and payload of the next frame
	replies chan reply
	readErr error // why reading replies ended; set before replies is closed
}

func newSnapshotSender(t *Transport, conn *timeoutConn) *snapshotSender {
	conn.readTimeout, conn.onTransfer = receiverTimeout, func(int, int, time.Time) {}
	limiter := newRateLimiter(t.snapshotRate)
	s := &snapshotSender{
		conn: conn, limiter: limiter, frame: make([]byte, frameHeader+limiter.chunkSize()),
		replies: make(chan reply, 2), // the protocol has two replies
	}
	t.tasks.Go(s.readReplies)
	return s
}

func (s *snapshotSender) readReplies() {
	defer close(s.replies)
	for range cap(s.replies) {
		r, err := readReply(s.conn)
		if err != nil {
			s.readErr = err
			return
		}
		s.replies <- r
	}
	s.readErr = errMalformed
}

// readReply returns the next reply and skips keepalives.
func readReply(r io.Reader) (reply, error) {
	for {
		b, err := readFrame(r)
		if err != nil {
			return reply{}, err
		}
		if len(b) == 0 {
			continue
		}
		var answer reply
		if err := json.Unmarshal(b, &answer); err != nil {
			return reply{}, fmt.Errorf("peer answered %q", b)
		}
		return answer, nil
	}
}

// nextReply waits for a reply. It returns an error if the receiver refuses the
// snapshot.
func (s *snapshotSender) nextReply() (reply, error) {
	r, ok := <-s.replies
	if !ok {
		return r, s.readErr
	}
	if r.Err != "" {
		return r, fmt.Errorf("peer refused it: %s", r.Err)
	}
	return r, nil
}

func (s *snapshotSender) send(ctx context.Context, m manifest, dir string) error {
	if err := s.sendManifest(m); err != nil {
		return err
	}
	r, err := s.nextReply()
	if err != nil {
		return err
	}
	for _, name := range r.Need {
		i := slices.IndexFunc(m.Files, func(f manifestFile) bool { return f.Name == name })
		if i < 0 {
			return fmt.Errorf("peer wants %q, which was not offered", name)
		}
		if err := s.sendFile(ctx, m.Files[i], dir); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	r, err = s.nextReply()
	if err == nil && !r.Done {
		err = errMalformed
	}
	return err
}

func (s *snapshotSender) sendManifest(m manifest) error {
	b, err := json.Marshal(m)
	if err != nil {
		return err
	}
	if len(b) > maxFrame {
		return fmt.Errorf("snapshot has too many files: %d", len(m.Files))
	}
	w := bufio.NewWriter(s.conn)
	writeFrame(w, b)
	return w.Flush()
}

func (s *snapshotSender) sendFile(ctx context.Context, file manifestFile, dir string) error {
	f, err := os.Open(filepath.Join(dir, filepath.FromSlash(file.Name)))
	if err != nil {
		return err
	}
	defer f.Close()
	for left := file.Size; left > 0; {
		chunk := s.frame[frameHeader:]
		chunk = chunk[:min(left, int64(len(chunk)))]
		if _, err := io.ReadFull(f, chunk); err != nil {
			return err // such as io.ErrUnexpectedEOF from a truncated file
		}
		if err := s.sendChunk(ctx, len(chunk)); err != nil {
			return err
		}
		left -= int64(len(chunk))
	}
	return nil
}

// sendChunk sends the first n payload bytes of s.frame.
func (s *snapshotSender) sendChunk(ctx context.Context, n int) error {
	if len(s.replies) > 0 { // before the transfer is complete: must be a refusal
		if _, err := s.nextReply(); err != nil {
			return err
		}
		return errMalformed
	}
	if _, err := s.conn.Write(fillHeader(s.frame[:frameHeader+n])); err != nil {
		// The receiver may have sent the reason before it closed the connection.
		_, refusal := s.nextReply()
		return errors.Join(refusal, err)
	}
	return s.limiter.wait(ctx, n)
}

// syncEvery is how many bytes of a snapshot are written between two syncs. A larger value would
// delay the syncs of a raft log on the same disk. A smaller one would slow the transfer.
const syncEvery = 2 << 20

func (t *Transport) serveSnapshot(conn *timeoutConn, from uint64) error {
	conn.readTimeout = senderTimeout
	b, err := readFrame(conn)
	if err != nil {
		return err
	}
	r := &snapshotReceiver{t: t, from: from, conn: conn, writeLock: make(chan struct{}, 1)}
	done := make(chan struct{})
	defer close(done)
	t.tasks.Go(func() { r.sendKeepalives(done) })
	if err = r.receive(b); err == nil {
		return r.reply(reply{Done: true})
	}
	if r.reply(reply{Err: err.Error()}) == nil {
		r.drain()
	}
	return err
}

// sendKeepalives tells the sender that this side is working. Checking, syncing and
// installing the files can take minutes.
func (r *snapshotReceiver) sendKeepalives(done <-chan struct{}) {
	ticker := time.NewTicker(keepaliveInterval)
	defer ticker.Stop()
	for {
		select {
		case <-done:
			return
		case <-ticker.C:
			if r.write(nil) != nil {
				return // the main goroutine gets the same error
			}
		}
	}
}

// snapshotReceiver receives one attempt of a peer to send a snapshot.
type snapshotReceiver struct {
	t    *Transport
	from uint64
	conn *timeoutConn

	writeLock chan struct{} // mutex for writing frames: contains an item while it is held
	chunk     []byte        // reused for each frame
	syncDone  chan error    // receives the result of the running sync; nil if none is running
}

// receive receives the snapshot that the manifest describes.
func (r *snapshotReceiver) receive(encoded []byte) error {
	var m manifest
	if err := json.Unmarshal(encoded, &m); err != nil {
		return fmt.Errorf("manifest: %w", err)
	}
	if err := m.validate(); err != nil {
		return fmt.Errorf("manifest: %w", err)
	}
	dir, err := r.t.handler.BeginSnapshot(r.from, m.Head)
	if err != nil {
		return err
	}
	err = r.receiveFiles(m, dir)
	// Call EndSnapshot after an error too: until then the node refuses further snapshots.
	return r.t.handler.EndSnapshot(m.Head, err)
}

func (r *snapshotReceiver) receiveFiles(m manifest, dir string) error {
	missing, err := r.findMissing(dir, m)
	if err == nil {
		err = checkDiskSpace(dir, missing)
	}
	if err != nil {
		return err
	}
	var request reply
	for _, f := range missing {
		request.Need = append(request.Need, f.Name)
	}
	if err := r.reply(request); err != nil {
		return err
	}
	for _, f := range missing {
		if err := r.receiveFile(f, filepath.Join(dir, filepath.FromSlash(f.Name))); err != nil {
			return fmt.Errorf("receive %s: %w", f.Name, errors.Join(err, r.waitSync()))
		}
	}
	if err := r.waitSync(); err != nil {
		return err
	}
	return syncTree(dir)
}

// maxReserved caps the disk space that is reserved for the raft log while a snapshot is
// received. The log is often on the same disk, and a member stops if its log cannot grow.
const maxReserved = 64 << 20

// checkDiskSpace returns an error unless the files fit on the disk and leave a reserve for the
// log. The reserve is a tenth of the disk or maxReserved, whichever is smaller.
func checkDiskSpace(dir string, files []manifestFile) error {
	var size int64
	for _, f := range files {
		size += f.Size
	}
	if size == 0 {
		return nil
	}
	free, total, err := diskSpace(dir)
	if err != nil {
		return fmt.Errorf("check free space in %s: %w", dir, err)
	}
	if reserved := min(total/10, maxReserved); size > free-reserved {
		return fmt.Errorf("no room in %s for a snapshot of %d MB: %d MB are free, of which %d MB are for the log",
			dir, size>>20, free>>20, reserved>>20)
	}
	return nil
}

// startSync runs the sync function f in the background, so that the transfer can continue. Call
// waitSync before the next startSync.
func (r *snapshotReceiver) startSync(f func() error) {
	done := make(chan error, 1)
	r.syncDone = done
	r.t.tasks.Go(func() { done <- f() })
}

// waitSync waits for the running sync, if any, and returns its error.
func (r *snapshotReceiver) waitSync() error {
	if r.syncDone == nil {
		return nil
	}
	err := <-r.syncDone
	r.syncDone = nil
	return err
}

// findMissing returns the files of the snapshot that dir does not contain completely.
// It removes everything else from dir.
func (r *snapshotReceiver) findMissing(dir string, m manifest) (missing []manifestFile, err error) {
	want, parents := make(map[string]manifestFile), make(map[string]bool)
	for _, f := range m.Files {
		want[f.Name] = f
		for d := path.Dir(f.Name); !parents[d]; d = path.Dir(d) {
			parents[d] = true
		}
	}
	complete := make(map[string]bool)
	err = filepath.WalkDir(dir, func(file string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name, err := filepath.Rel(dir, file)
		if err != nil {
			return err
		}
		name = filepath.ToSlash(name)
		switch {
		case d.IsDir() && (name == "." || parents[name]):
			return nil
		case d.IsDir():
			if err := os.RemoveAll(file); err != nil {
				return err
			}
			return fs.SkipDir
		}
		complete[name], err = r.isComplete(file, d, want[name])
		if err != nil || complete[name] {
			return err
		}
		return os.Remove(file)
	})
	for _, f := range m.Files {
		if !complete[f.Name] {
			missing = append(missing, f)
		}
	}
	return missing, err
}

// isComplete reports whether a file has the wanted size and checksum. If so, it syncs
// the file, because the attempt that wrote it may have ended before the sync.
func (r *snapshotReceiver) isComplete(file string, d fs.DirEntry, want manifestFile) (bool, error) {
	info, err := d.Info()
	if err != nil || want.Name == "" || !info.Mode().IsRegular() || info.Size() != want.Size {
		return false, err
	}
	_, crc, err := checksum(r.t.ctx, file)
	if err != nil || crc != want.CRC {
		return false, err
	}
	return true, durable.Sync(file)
}

// receiveFile receives a file and starts its last sync. If anything fails, it removes
// the file: after a failed sync the content looks complete but may not be on disk.
func (r *snapshotReceiver) receiveFile(want manifestFile, file string) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	// The kernel reports a failed sync only once, so check all earlier syncs of this
	// file here.
	if err := errors.Join(r.copyFile(f, want), r.waitSync()); err != nil {
		return errors.Join(err, f.Close(), os.Remove(file))
	}
	r.startSync(func() error {
		err := errors.Join(f.Sync(), f.Close())
		if err != nil {
			err = errors.Join(err, os.Remove(file))
		}
		return err
	})
	return nil
}

// copyFile copies the frames of a file to f, with a sync every syncEvery bytes, and
// verifies the checksum.
func (r *snapshotReceiver) copyFile(f *os.File, want manifestFile) error {
	var size, synced int64
	var crc uint32
	for size < want.Size {
		chunk, err := readFrameInto(r.conn, r.chunk)
		if err != nil {
			return err
		}
		r.chunk = chunk
		if size += int64(len(chunk)); size > want.Size || len(chunk) == 0 {
			return errMalformed
		}
		crc = crc32.Update(crc, castagnoli, chunk)
		if _, err := f.Write(chunk); err != nil {
			return err
		}
		if size-synced < syncEvery {
			continue
		}
		synced = size
		if err := r.waitSync(); err != nil {
			return err
		}
		r.startSync(f.Sync)
	}
	if crc != want.CRC {
		return fmt.Errorf("got checksum %08x, want %08x", crc, want.CRC)
	}
	return nil
}

func (r *snapshotReceiver) reply(a reply) error {
	b, err := json.Marshal(a)
	if err != nil {
		return err
	}
	return r.write(b)
}

func (r *snapshotReceiver) write(payload []byte) error {
	r.writeLock <- struct{}{}
	defer func() { <-r.writeLock }()
	w := bufio.NewWriter(r.conn)
	writeFrame(w, payload)
	return w.Flush()
}

// drain discards incoming data after the snapshot was refused. Closing a connection with unread
// data can cause a TCP reset, and the sender would lose the reason for the refusal.
func (r *snapshotReceiver) drain() {
	_ = r.conn.Conn.SetReadDeadline(time.Now().Add(writeTimeout))
	_, _ = io.Copy(io.Discard, r.conn.reader)
}

// syncTree syncs dir and all directories below it, which makes their file names
// durable.
func syncTree(dir string) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return err
		}
		return durable.Sync(path)
	})
}
