//go:build linux

package sysupdate

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/reboot/rollout"
)

// stageTimeout allows for a gigabyte at 1 Mbit/s. systemd-sysupdate itself ends a download that stalls.
const stageTimeout = 3 * time.Hour

func (im Image) list(ctx context.Context, url string) (oschannel.List, error) {
	if err := oschannel.CheckServer(url); err != nil {
		return nil, err
	}
	return oschannel.Channel{URL: url, Keyring: im.Keyring}.List(ctx)
}

// Available implements [rollout.Image].
func (im Image) Available(ctx context.Context, url string) (version string, size int64, err error) {
	list, err := im.list(ctx, url)
	if err != nil {
		return "", 0, err
	}
	if version = list.Newest(".efi"); version == "" {
		return "", 0, fmt.Errorf("%s has no version", url)
	}
	for name := range list {
		if name == "strake_"+version+".efi" || strings.HasPrefix(name, "strake_"+version+"_") {
			size += sizeOf(ctx, url+"/"+name)
		}
	}
	return version, size, nil
}

// sizeOf returns 0 if the server does not tell the size.
func sizeOf(ctx context.Context, url string) int64 {
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, url, nil)
	if err != nil {
		return 0
	}
	response, err := (&http.Client{Timeout: 10 * time.Second}).Do(request)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return 0
	}
	return max(0, response.ContentLength)
}

// Stage implements [rollout.Image].
func (im Image) Stage(ctx context.Context, url, version string, progress func(float64)) error {
	d, err := im.read(ctx)
	switch err = cmp.Or(err, oschannel.CheckVersion(version)); {
	case err != nil:
		return err
	case d.running.counter != good:
		return rollout.ErrTrial
	case oschannel.Compare(version, d.Running) <= 0:
		return fmt.Errorf("version %s is not newer than %s", version, d.Running)
	}
	if list, err := im.list(ctx, url); err != nil {
		return err
	} else if list["strake_"+version+".efi"] == "" {
		return fmt.Errorf("%s no longer has this version", url)
	}
	dir, err := os.MkdirTemp(im.path("run"), "sysupdate")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := writeTransfers(dir, url); err != nil {
		return err
	}
	// The kernel goes before its partitions, so that a power cut leaves no "good" version that cannot boot.
	if err := d.removeAbove(""); err != nil {
		return err
	}
	if err := checkRoom(d.dir, sizeOf(ctx, url+"/strake_"+version+".efi")); err != nil {
		return err
	}
	if err := im.update(ctx, dir, version, progress); err != nil {
		return fmt.Errorf("systemd-sysupdate: %w", err)
	}
	if d, err = im.read(ctx); err != nil {
		return err
	}
	if d.Next != version {
		return errors.New("systemd-sysupdate has succeeded, but the version is not armed")
	}
	return d.sync()
}

// checkRoom comes before the download. systemd-sysupdate would fail at its end, with "Input/output error".
func checkRoom(dir string, size int64) error {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(dir, &fs); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	if free := fs.Bavail * uint64(fs.Bsize); free < uint64(size) {
		return fmt.Errorf("%s: %w: the kernel needs %d MB, and %d MB are free", dir, syscall.ENOSPC, size/1e6, free/1e6)
	}
	return nil
}

// writeTransfers writes the files of sysupdate.d(5). The kernel comes last, because it arms the version.
func writeTransfers(dir, url string) error {
	const partition = "Type=partition\nPath=auto\nPartitionFlags=0\nReadOnly=yes\n"
	for i, t := range []struct{ source, target string }{
		{"strake_@v_@u.verity", partition + "MatchPartitionType=usr-verity\nMatchPattern=strake_@v_verity"},
		{"strake_@v_@u.usr", partition + "MatchPartitionType=usr\nMatchPattern=strake_@v"},
		{"strake_@v.efi", "Type=regular-file\nPath=/EFI/Linux\nPathRelativeTo=boot\nMode=0644\nTriesLeft=1\nTriesDone=0\n" +
			"MatchPattern=strake_@v+@l-@d.efi strake_@v+@l.efi strake_@v.efi"},
	} {
		text := fmt.Sprintf("[Transfer]\nProtectVersion=%%A\nVerify=yes\n\n[Source]\nType=url-file\nPath=%s/\nMatchPattern=%s\n\n[Target]\n%s\nInstancesMax=2\n",
			strings.ReplaceAll(url, "%", "%%"), t.source, t.target)
		if err := os.WriteFile(filepath.Join(dir, fmt.Sprint(i, ".transfer")), []byte(text), 0o600); err != nil {
			return err
		}
	}
	return nil
}

// goodSignature matches what gpg prints if all is well.
var goodSignature = regexp.MustCompile(`(?m)^gpg: +(Signature made|using \w+ key|Good signature|WARNING: Using untrusted key).*\n`)

// update returns when systemd-sysupdate has ended, also after the end of ctx: it must not arm a version later.
func (im Image) update(ctx context.Context, dir, version string, progress func(float64)) error {
	socket, err := net.ListenPacket("unixgram", filepath.Join(dir, "n"))
	if err != nil {
		return err
	}
	var reading sync.WaitGroup
	defer reading.Wait()
	defer socket.Close()
	reading.Go(func() { readProgress(socket, progress) })

	ctx, cancel := context.WithTimeout(ctx, stageTimeout)
	defer cancel()
	cmd := command.New(ctx, im.path("usr/lib/systemd/systemd-sysupdate"), "--definitions="+dir, "update", version)
	cmd.Env = append(os.Environ(), "NOTIFY_SOCKET="+socket.LocalAddr().String(), "SYSTEMD_LOG_TARGET=console", "SYSTEMD_LOG_LEVEL=warning")
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, 10*time.Second
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if out, err := cmd.CombinedOutput(); err != nil {
		out = goodSignature.ReplaceAll(out, nil)
		return fmt.Errorf("%w: %s", cmp.Or(ctx.Err(), err), bytes.TrimSpace(out[max(0, len(out)-450):]))
	}
	return nil
}

// readProgress reads the messages of sd_notify(3) until the socket is closed.
func readProgress(socket net.PacketConn, progress func(float64)) {
	for message := make([]byte, 4096); ; {
		n, _, err := socket.ReadFrom(message)
		if err != nil {
			return
		}
		for line := range strings.SplitSeq(string(message[:n]), "\n") {
			if value, ok := strings.CutPrefix(line, "X_SYSUPDATE_PROGRESS="); ok {
				if percent, err := strconv.Atoi(value); err == nil {
					progress(float64(percent) / 100)
				}
			}
		}
	}
}

// freePartitions gives the partitions of a version the label by which systemd-sysupdate knows a free one.
func freePartitions(ctx context.Context, version string) error {
	device, err := bootctl(ctx, "-RR") // the whole disk of the root file system
	if err != nil {
		return err
	}
	var listing struct {
		PartitionTable struct{ Partitions []struct{ Node, Name string } }
	}
	out, err := command.Output(ctx, time.Minute, "sfdisk", "--json", device)
	if err == nil {
		err = json.Unmarshal(out, &listing)
	}
	for _, p := range listing.PartitionTable.Partitions {
		if err == nil && slices.Contains([]string{"strake_" + version, "strake_" + version + "_verity"}, p.Name) {
			number := p.Node[len(strings.TrimRight(p.Node, "0123456789")):]
			_, err = command.Output(ctx, time.Minute, "sfdisk", "--no-reread", "--no-tell-kernel", "--part-label", device, number, "_empty")
		}
	}
	if err != nil {
		return fmt.Errorf("sfdisk: %w", err)
	}
	return nil
}
