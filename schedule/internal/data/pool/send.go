//go:build linux

package pool

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/command"
)

// Send writes a snapshot for Receive. With a parent that the receiver has, too, it writes only the difference.
//
// Each call sends a private clone, which has its own page cache. The kernel evicts the pages that it has sent, and
// zeroes them first if they are part of a large folio. A second reader of the same file could get these zeros without an error.
func (p *Pool) Send(ctx context.Context, w io.Writer, name, parent string) (err error) {
	if !sendsDuringRelocation(cmp.Or(p.kernel, kernelRelease())) {
		release, err := p.excludeRelocation(ctx)
		defer release()
		if err != nil {
			return err
		}
	}
	twin := filepath.Join("sending-"+rand.Text(), filepath.Base(name)) // the stream has the base name
	if err := p.makeFolder(ctx, twin); err != nil {
		return err
	}
	defer atomicfile.RemoveEmpty(filepath.Dir(p.Path(twin)))
	defer func() { err = errors.Join(err, p.discard(context.WithoutCancel(ctx), twin)) }()
	if err := p.makeTwin(ctx, name, twin); err != nil {
		return fmt.Errorf("send %s: %w", p.Path(name), err)
	}
	argv := []string{"btrfs", "--quiet", "send"}
	if parent != "" {
		argv = append(argv, "-p", p.Path(parent))
	}
	return command.Stream{Out: w, Grace: silenceLimit}.Run(ctx, streamLimit, append(argv, p.Path(twin))...)
}

// The request BTRFS_IOC_SET_RECEIVED_SUBVOL, whose argument begins with a UUID and a version, and the offsets of
// uuid and received_uuid in the result of getInfo.
const setReceived, infoUUID, infoReceivedUUID = 0xc0c89425, 296, 328

// makeTwin makes a clone that btrfs takes for a received copy of a snapshot. So its stream has the identity of
// that snapshot, which can be the parent of the next one. The twin stays unfinished: List omits it, and a restart deletes it.
func (p *Pool) makeTwin(ctx context.Context, name, twin string) error {
	var info, received [4096]byte
	if err := p.askAbout(name, getInfo, &info); err != nil {
		return err
	}
	uuid := cmp.Or([16]byte(info[infoReceivedUUID:]), [16]byte(info[infoUUID:]))
	copy(received[:], append(uuid[:], info[infoVersion:][:8]...))
	if err := os.WriteFile(p.Path(twin)+unfinishedSuffix, nil, 0o600); err != nil {
		return err
	}
	if err := p.Clone(ctx, name, twin, false); err != nil {
		return err
	}
	if err := p.askAbout(twin, setReceived, &received); err != nil {
		return err
	}
	return run(ctx, "btrfs", "property", "set", "-t", "subvol", p.Path(twin), "ro", "true")
}

func (p *Pool) askAbout(name string, request uintptr, data *[4096]byte) error {
	dir, err := os.Open(p.Path(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	return ask(dir, request, data)
}
