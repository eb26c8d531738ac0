//go:build linux

package install_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/cloudconfig/install"
	"github.com/strakeproject/strake/internal/host/oschannel/releasetest"
)

const (
	diskSize     = 8 << 30
	userData     = "#cloud-config\nhostname: one\n"
	userDataPath = "/var/lib/coreos-install/user_data"
)

func TestMain(m *testing.M) {
	unix.Umask(0o022) // the installer copies the modes of the files that the tests write

	m.Run()
}

// version2 is made by the first test that needs it.
var version2 struct {
	sync.Mutex
	raw    []byte
	packed string
}

// imageOfVersion2 returns a copy of the raw image, and the compressed one.
func imageOfVersion2(t *testing.T) ([]byte, string) {
	version2.Lock()
	defer version2.Unlock()
	if version2.packed == "" {
		version2.raw = releasetest.DiskImage(t, "2", nil)
		version2.packed = releasetest.Compress(t, version2.raw)
	}
	return slices.Clone(version2.raw), version2.packed
}

// fixture is a channel with version 2, an empty disk, and a Config that installs one on the other.
type fixture struct {
	install.Config
	t     *testing.T
	key   *releasetest.Key
	image []byte
	file  string // holds the disk, also if Device is a loop device
	log   bytes.Buffer
}

func newFixture(t *testing.T) *fixture {
	image, packed := imageOfVersion2(t)
	f := &fixture{t: t, key: releasetest.SharedKey(t), image: image, file: filepath.Join(t.TempDir(), `a disk?[1]`)}
	f.Config = install.Config{
		Device: f.file, BaseURL: t.TempDir(), Keyring: f.key.Keyring, UserData: []byte(userData), Root: t.TempDir(), TempDir: t.TempDir(),
		Logger: slog.New(slog.NewTextHandler(&f.log, nil)),
	}
	write(t, f.file, "")
	must(t, os.Truncate(f.file, diskSize))
	f.key.Publish(f.BaseURL, map[string]string{"strake_2.img.zst": packed})
	return f
}

func (f *fixture) publish(dir, version string, image []byte) {
	f.key.Publish(dir, map[string]string{"strake_" + version + ".img.zst": releasetest.Compress(f.t, image)})
}

func (f *fixture) useLocal(content string) {
	f.Image, f.Keyring = filepath.Join(f.t.TempDir(), "image"), ""
	write(f.t, f.Image, content)
}

func (f *fixture) install() install.Result {
	f.t.Helper()
	result, err := install.Run(f.t.Context(), f.Config)
	must(f.t, err)
	return result
}

// refuse expects an error that contains want, and an unchanged disk.
func (f *fixture) refuse(want string) error {
	f.t.Helper()
	before := f.hash()
	_, err := install.Run(f.t.Context(), f.Config)
	if err == nil || !strings.Contains(err.Error(), want) || errors.Is(err, install.ErrIncomplete) {
		f.t.Errorf("got %v, want an error with %q", err, want)
	}
	if f.hash() != before {
		f.t.Error("the disk has changed")
	}
	return err
}

// hash covers all of the disk but its holes.
func (f *fixture) hash() string {
	disk, err := os.Open(f.file)
	must(f.t, err)
	defer disk.Close()
	h := sha256.New()
	for end := int64(0); ; {
		start, err := disk.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return string(h.Sum(nil))
		}
		must(f.t, err)
		end, err = disk.Seek(start, unix.SEEK_HOLE)
		must(f.t, err)
		fmt.Fprint(h, start)
		_, err = io.Copy(h, io.NewSectionReader(disk, start, end-start))
		must(f.t, err)
	}
}

func (f *fixture) writeAt(offset int64, data []byte) {
	disk, err := os.OpenFile(f.file, os.O_WRONLY, 0)
	must(f.t, err)
	defer disk.Close()
	_, err = disk.WriteAt(data, offset)
	must(f.t, err)
}

func (f *fixture) readAt(offset, size int64) []byte {
	disk, err := os.Open(f.file)
	must(f.t, err)
	defer disk.Close()
	data := make([]byte, size)
	_, err = disk.ReadAt(data, offset)
	must(f.t, err)
	return data
}

// fillWithOldData covers the partitions and the end of the disk.
func (f *fixture) fillWithOldData() {
	old := bytes.Repeat([]byte("old!"), len(f.image)/4)
	f.writeAt(0, old)
	f.writeAt(diskSize-1<<20, old[:1<<20])
}

// wantFile compares a file in ROOT. The attributes are mode and owner, such as "0600 0:0".
func (f *fixture) wantFile(name, attributes, content string) {
	f.t.Helper()
	root := filepath.Join(f.t.TempDir(), "root")
	write(f.t, root, string(f.readAt(releasetest.RootOffset, 8<<20)))
	releasetest.Tool(f.t, "", "e2fsck", "-fn", root)
	stat := releasetest.Tool(f.t, "", "debugfs", "-R", `stat "`+name+`"`, root)
	got := regexp.MustCompile(`(?s).*Mode: +(\d+).*User: +(\d+) +Group: +(\d+).*`).ReplaceAllString(stat, "$1 $2:$3")
	if text := releasetest.Tool(f.t, "", "debugfs", "-R", `cat "`+name+`"`, root); got != attributes || text != content {
		f.t.Errorf("%s: got %q with %q, want %q with %q", name, got, text, attributes, content)
	}
}

func (f *fixture) wantInstalled() {
	f.t.Helper()
	const first, end = 1 << 20, 8 << 20 // the partitions 1 to 3
	if !bytes.Equal(f.readAt(first, end-first), f.image[first:end]) {
		f.t.Error("the first three partitions differ from the image")
	}
	f.wantFile(userDataPath, "0600 0:0", userData)
}

func (f *fixture) wantLog(want string) {
	f.t.Helper()
	if !strings.Contains(f.log.String(), want) {
		f.t.Errorf("got the log %q, want %q", &f.log, want)
	}
}

func (f *fixture) signatures() string {
	return strings.Join(strings.Fields(releasetest.Tool(f.t, "", "wipefs", "-n", "-i", "-O", "TYPE,OFFSET", f.file)), " ")
}

// runImage makes the running system version 1 of the image.
func (f *fixture) runImage() {
	write(f.t, f.Root+"/usr/lib/strake-os/marker", "")
	write(f.t, f.Root+"/usr/lib/os-release", "IMAGE_ID=strake\nIMAGE_VERSION=1\n")
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, path, content string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(t, os.WriteFile(path, []byte(content), 0o644))
}

func TestAnInstallationReplacesOldDataWithTheImageAndTheUserData(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.fillWithOldData()
	var finished []install.Stage
	f.Progress = func(stage install.Stage, done, total int64) {
		if done == total {
			finished = append(finished, stage)
		}
		if names, _ := os.ReadDir(f.TempDir); len(names) > 0 || done > total {
			t.Errorf("%s: got %d of %d bytes, and the temporary files %v", stage, done, total, names)
		}
	}
	if got, want := f.install(), (install.Result{Channel: "stable", Version: "2"}); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
	f.wantInstalled()
	if got, want := fmt.Sprint(slices.Compact(finished)), "[download check write]"; got != want {
		t.Errorf("got the finished stages %s, want %s", got, want)
	}
	for _, mib := range []int64{0, 8, 9, 15, diskSize>>20 - 1} {
		if bytes.Contains(f.readAt(mib<<20, 1<<20), []byte("old!")) {
			t.Errorf("MiB %d can hold a signature, and still has old data", mib)
		}
	}
	if !bytes.HasPrefix(f.readAt(12<<20, 4), []byte("old!")) {
		t.Error("the installer has written to the middle of an empty partition")
	}
	if f.log.Len() > 0 {
		t.Errorf("got warnings:\n%s", &f.log)
	}
}

func TestThePartitionTableCoversTheWholeDisk(t *testing.T) {
	t.Parallel()
	type table struct {
		ID         string
		LastLBA    int64
		Partitions []struct {
			Start, Size             int64
			Type, UUID, Name, Attrs string
		}
	}
	read := func(t *testing.T, path string) table {
		var out struct{ PartitionTable table }
		must(t, json.Unmarshal([]byte(releasetest.Tool(t, "", "sfdisk", "--json", path)), &out))
		return out.PartitionTable
	}
	for _, size := range []int64{diskSize, diskSize + 1536, 3 << 40} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			f := newFixture(t)
			f.useLocal(string(f.image))
			must(t, os.Truncate(f.file, size))
			f.install()
			got, want := read(t, f.file), read(t, f.Image)
			if got.ID == want.ID || got.Partitions[0].UUID == want.Partitions[0].UUID {
				t.Errorf("got %+v, want new UUIDs for the disk and the ESP", got)
			}
			want.Partitions[0].UUID = got.Partitions[0].UUID
			if got.LastLBA != size/512-34 || !slices.Equal(got.Partitions, want.Partitions) {
				t.Errorf("got %+v, want the last sector %d and %+v", got, size/512-34, want.Partitions)
			}
			// sfdisk reports a wrong backup or protective MBR only on its standard error.
			if out := releasetest.Tool(t, "", "sh", "-c", `PATH=$PATH:/usr/sbin; sfdisk --verify "$0" 2>&1 >/dev/null`, f.file); out != "" {
				t.Errorf("sfdisk --verify: %s", out)
			}
			f.writeAt(512, make([]byte, 33*512))
			if backup := read(t, f.file); !slices.Equal(backup.Partitions, got.Partitions) {
				t.Errorf("got the backup %+v, want %+v", backup, got)
			}
		})
	}
}

func TestALocalImageCanBeRawOrCompressed(t *testing.T) {
	t.Parallel()
	for _, compressed := range []bool{false, true} {
		f := newFixture(t)
		if f.useLocal(string(f.image)); compressed {
			half := len(f.image) / 2 // two frames
			f.useLocal(releasetest.Compress(t, f.image[:half]) + releasetest.Compress(t, f.image[half:]))
		}
		f.runImage()
		f.BaseURL = ""
		if got := f.install(); got.Version != "2" {
			t.Errorf("compressed=%v: got version %q, want 2", compressed, got.Version)
		}
		f.wantInstalled()
	}
}

func TestChannelAndVersionHaveTheDefaultsOfCoreOS(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	dir := t.TempDir()
	for channel, versions := range map[string][]string{"stable": {"1", "2"}, "beta": {"1", "10", "9"}} {
		for _, v := range versions {
			f.publish(dir+"/"+channel, v, releasetest.DiskImage(t, v, nil))
		}
	}
	server := httptest.NewServer(http.FileServer(http.Dir(dir)))
	defer server.Close()
	for _, c := range []struct {
		onImage                             bool
		group, channel, version, base, want string
	}{
		{want: "stable 2"},
		{group: "beta", want: "beta 10"},
		{onImage: true, group: "beta", want: "beta 1"},
		{onImage: true, version: "current", want: "stable 2"},
		{onImage: true, group: "beta", channel: "stable", want: "stable 2"},
		{channel: "beta", version: "9", want: "beta 9"},
		{channel: "stable", base: server.URL + "/beta/", want: "stable 10"},
	} {
		if f.Root = t.TempDir(); c.onImage {
			f.runImage()
		}
		write(t, f.Root+"/usr/share/coreos/update.conf", "SERVER="+server.URL+"/\nGROUP="+c.group)
		f.Channel, f.Version, f.BaseURL = c.channel, c.version, c.base
		got := f.install()
		if got.Channel+" "+got.Version != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
		f.wantFile("/etc/coreos/update.conf", "0644 0:0", "GROUP="+got.Channel+"\n")
		f.wantFile("/etc/coreos/install.conf", "0644 0:0", "GROUP="+got.Channel+"\n")
	}
}

func TestAFailedCheckLeavesTheDiskUnchanged(t *testing.T) {
	t.Parallel()
	image := func(f *fixture) string { return f.BaseURL + "/strake_2.img.zst" }
	cut := func(s string, n int) string { return s[:len(s)-n] }
	for _, c := range []struct {
		name, want string
		change     func(f *fixture)
	}{
		{"bad YAML", "invalid cloud-config:\nline 2", func(f *fixture) { f.UserData = []byte("#cloud-config\nusers: [\n") }},
		{"no header", "#cloud-config", func(f *fixture) { f.UserData = []byte("hostname: one\n") }},
		{"misspelled key", "ssh_authorised_keys", func(f *fixture) { f.UserData = []byte("#cloud-config\nssh_authorised_keys: [a]\n") }},
		{"Ignition", "Ignition is not supported", func(f *fixture) { f.UserData = []byte(`{"ignition": {"version": "3.0.0"}}`) }},
		{"huge user-data", "may be full", func(f *fixture) { f.UserData = []byte("#!/bin/sh\n" + strings.Repeat("#", 9<<20)) }},
		{"other key", "unknown key", func(f *fixture) { f.Keyring = releasetest.NewKey(f.t).Keyring }},
		{"no signature", "SHA256SUMS.gpg", func(f *fixture) { must(f.t, os.Remove(f.BaseURL+"/SHA256SUMS.gpg")) }},
		{"changed list", "does not match", func(f *fixture) { write(f.t, f.BaseURL+"/SHA256SUMS", strings.Repeat("0", 64)+"  strake_2.img.zst\n") }},
		{"changed image", "SHA-256 differs", func(f *fixture) { write(f.t, image(f), releasetest.Compress(f.t, append(f.image, 0))) }},
		{"missing image", "no such file", func(f *fixture) { must(f.t, os.Remove(image(f))) }},
		{"empty channel", "has no disk image", func(f *fixture) { must(f.t, os.Remove(image(f))); f.key.Publish(f.BaseURL, nil) }},
		{"unknown version", "current version is 2", func(f *fixture) { f.Version = "3" }},
		{"invalid version", "invalid version", func(f *fixture) { f.Version = "2x" }},
		{"invalid channel", "invalid channel", func(f *fixture) { f.Channel = "a\nSERVER=b" }},
		{"no server", "no server", func(f *fixture) { f.BaseURL = "" }},
		{"disabled server", "no server", func(f *fixture) { f.BaseURL = ""; write(f.t, f.Root+"/etc/coreos/update.conf", "SERVER=disabled") }},
		{"renamed image", "has version 2, not 3", func(f *fixture) { f.publish(f.BaseURL, "3", f.image) }},
		{"signed short image", "truncated", func(f *fixture) { f.publish(f.BaseURL, "2", f.image[:20<<20]) }},
		{"short raw image", "truncated", func(f *fixture) { f.useLocal(string(f.image[:20<<20])) }},
		{"short zstd image", "truncated", func(f *fixture) { f.useLocal(cut(releasetest.Compress(f.t, f.image), 2)) }},
		{"wrong zstd checksum", "CRC", func(f *fixture) { f.useLocal(cut(releasetest.Compress(f.t, f.image), 4) + "xxxx") }},
		{"no image", "no GUID partition table", func(f *fixture) { f.useLocal(strings.Repeat("BZh9", 1<<20)) }},
		{"damaged header", "table is damaged", func(f *fixture) { f.image[512+40]++; f.useLocal(string(f.image)) }},
		{"damaged entry", "table is damaged", func(f *fixture) { f.image[1024+40]++; f.useLocal(string(f.image)) }},
		{"damaged ROOT", "e2fsck failed", func(f *fixture) { clear(f.image[releasetest.RootOffset:]); f.useLocal(string(f.image)) }},
		{"other system", "needs a partition named", func(f *fixture) {
			f.useLocal(string(f.image))
			releasetest.Tool(f.t, "", "sfdisk", "--no-tell-kernel", "--part-label", f.Image, "6", "other")
		}},
		{"image larger than the disk", "needs 9233 MiB", func(f *fixture) {
			f.useLocal(string(f.image))
			must(f.t, os.Truncate(f.Image, 10<<30))
			releasetest.Tool(f.t, "size=9GiB", "sfdisk", "--no-tell-kernel", "-N", "6", f.Image)
		}},
		{"file in place of a folder", "/var/lib is not a directory", func(f *fixture) {
			f.useLocal(string(releasetest.DiskImage(f.t, "2", map[string]string{"/var/lib": ""})))
		}},
		{"key for a local image", "no signature", func(f *fixture) { f.Image = image(f) }},
		{"image is the disk", "both the image and the device", func(f *fixture) { f.Image, f.Keyring = f.file, "" }},
		{"image is a folder", "not a regular file", func(f *fixture) { f.Image, f.Keyring = f.Root, "" }},
		{"small disk", "it has 8191 MiB, and needs 8192 MiB", func(f *fixture) { must(f.t, os.Truncate(f.file, diskSize-512)) }},
		{"no device", "no device", func(f *fixture) { f.Device = "" }},
		{"missing device", "no such file", func(f *fixture) { f.Device += "x" }},
		{"folder as device", "neither a block device", func(f *fixture) { f.Device = f.Root }},
		{"missing temporary folder", "temporary file", func(f *fixture) { f.TempDir += "/missing" }},
		{"broken link in the network units", "cannot copy the network units", func(f *fixture) {
			f.CopyNetwork = true
			write(f.t, f.Root+"/run/systemd/network/a.network", "")
			must(f.t, os.Symlink("missing", f.Root+"/run/systemd/network/b.network"))
		}},
		{"quote in a network unit", "has a quote", func(f *fixture) { f.CopyNetwork = true; write(f.t, f.Root+`/run/systemd/network/a".network`, "") }},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			f.writeAt(0, []byte("old"))
			f.writeAt(diskSize-1024, []byte("old"))
			c.change(f)
			_ = f.refuse(c.want)
		})
	}
}

func TestADebugfsThatFailsInSilenceIsFound(t *testing.T) {
	f := newFixture(t)
	nothing, err := exec.LookPath("true")
	must(t, err)
	bin := t.TempDir()
	must(t, os.Symlink(nothing, bin+"/debugfs"))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	_ = f.refuse("debugfs has not written the file")
}

func TestADryRunChecksAllAndWritesNothing(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.DryRun = true
	before := f.hash()
	if got := f.install(); got.Version != "2" || f.hash() != before {
		t.Errorf("got %v and changed=%v, want version 2 and an unchanged disk", got, f.hash() != before)
	}
	write(t, f.BaseURL+"/strake_2.img.zst", "other")
	_ = f.refuse("SHA-256 differs")
}

func TestIfEmptyRefusesEachSignature(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		want    string
		prepare func(f *fixture)
	}{
		"installed":       {"gpt", func(f *fixture) { f.install() }},
		"backup GPT only": {"gpt", func(f *fixture) { f.install(); f.writeAt(0, make([]byte, 1<<20)) }},
		"MBR":             {"dos", func(f *fixture) { releasetest.Tool(f.t, "label: dos", "sfdisk", "--no-tell-kernel", f.file) }},
		"file system":     {"ext4", func(f *fixture) { f.writeAt(0, f.image[releasetest.RootOffset:][:1<<20]) }},
		"swap":            {"swap", func(f *fixture) { releasetest.Tool(f.t, "", "mkswap", f.file) }},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.IfEmpty = true
			c.prepare(f)
			if err := f.refuse("signature of " + c.want); !errors.Is(err, install.ErrNotEmpty) {
				t.Errorf("got %v, want ErrNotEmpty", err)
			}
			f.IfEmpty = false
			f.install()
			if got, want := f.signatures(), "gpt 0x200 gpt 0x1fffffe00 PMBR 0x1fe"; got != want {
				t.Errorf("got the signatures %q, want %q", got, want)
			}
		})
	}
}

func TestAnInterruptionLeavesTheOldDiskOrAnEmptyOne(t *testing.T) {
	t.Parallel()
	for _, stage := range []install.Stage{install.StageDownload, install.StageCheck, install.StageWrite} {
		for _, percent := range []int64{0, 50, 100} {
			t.Run(fmt.Sprint(stage, percent), func(t *testing.T) {
				t.Parallel()
				f := newFixture(t)
				f.install()
				before := f.hash()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				f.Progress = func(s install.Stage, done, total int64) {
					if s == stage && 100*done >= percent*total {
						cancel()
					}
				}
				_, err := install.Run(ctx, f.Config)
				if !errors.Is(err, context.Canceled) || errors.Is(err, install.ErrIncomplete) != (stage == install.StageWrite) {
					t.Fatalf("got %v", err)
				}
				if stage != install.StageWrite {
					if f.hash() != before {
						t.Error("the disk has changed")
					}
					return
				}
				f.IfEmpty = true
				f.install()
				f.wantInstalled()
			})
		}
	}
}

func TestAnImageThatChangesAfterItsCheckGetsNoPartitionTable(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.useLocal(string(f.image))
	f.Progress = func(stage install.Stage, done, total int64) {
		if stage == install.StageWrite && done == total {
			write(t, f.Image, "other")
		}
	}
	if _, err := install.Run(t.Context(), f.Config); !errors.Is(err, install.ErrIncomplete) || f.signatures() != "" {
		t.Errorf("got %v and the signatures %q, want ErrIncomplete and none", err, f.signatures())
	}
}

func TestALockedFileIsInUse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { // the installer waits for the lock
		f := newFixture(t)
		vm, err := os.Open(f.file)
		must(t, err)
		defer vm.Close()
		must(t, unix.FcntlFlock(vm.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Start: 100, Len: 1}))
		if err := f.refuse("another program has locked it"); !errors.Is(err, install.ErrInUse) {
			t.Errorf("got %v, want ErrInUse", err)
		}
	})
}

func TestALockThatEndsSoonIsAwaited(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	other, err := os.Open(f.file)
	must(t, err)
	must(t, unix.FcntlFlock(other.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK}))
	time.AfterFunc(500*time.Millisecond, func() { other.Close() })
	f.install()
	f.wantInstalled()
}

func TestNetworkUnitsAreCopiedOnRequest(t *testing.T) {
	t.Parallel()
	const dir = "/etc/systemd/network/"
	f := newFixture(t)
	f.useLocal(string(releasetest.DiskImage(t, "2", map[string]string{dir + "a.network": "image", dir + "kept.network": "image"})))
	f.CopyNetwork = true
	f.install()
	f.wantLog("no network units")

	write(t, f.Root+"/run/systemd/network/a.network", "run")
	write(t, f.Root+"/run/systemd/network/b.network", "run")
	write(t, f.Root+dir+"b.network", "etc")
	write(t, f.Root+dir+"b.network.d/my file.conf", "drop-in")
	write(t, f.Root+dir+"wg.netdev", "secret")
	must(t, os.Chmod(f.Root+dir+"wg.netdev", 0o640))
	must(t, os.Symlink(os.DevNull, f.Root+dir+"masked.network"))
	f.install()
	for name, content := range map[string]string{"a.network": "run", "b.network": "etc", "b.network.d/my file.conf": "drop-in", "masked.network": ""} {
		f.wantFile(dir+name, "0644 0:0", content)
	}
	f.wantFile(dir+"kept.network", fmt.Sprintf("0644 %d:%d", os.Getuid(), os.Getgid()), "image")
	f.wantFile(dir+"wg.netdev", "0640 0:0", "secret")
	f.wantLog("only root can read the copy")

	f.runImage()
	group := cmp.Or(os.Getgid(), 998)
	must(t, os.Chown(f.Root+dir+"wg.netdev", -1, group))
	f.install()
	f.wantFile(dir+"wg.netdev", fmt.Sprintf("0640 %d:%d", os.Getuid(), group), "secret")

	f.CopyNetwork = false
	f.install()
	f.wantFile(dir+"b.network", "", "")
}

func TestAMachineWithoutUserDataGetsAWarning(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.UserData = nil
	f.install()
	f.wantLog("no cloud-config")
	f.wantFile(userDataPath, "", "")
}
