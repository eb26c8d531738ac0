//go:build linux

package install

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"unicode"

	"github.com/strakeproject/strake/internal/host/oschannel"
)

// file is a regular file for the partition ROOT.
type file struct {
	content  []byte
	mode     fs.FileMode
	uid, gid uint32
}

// rootFiles returns the files that the installed machine gets, by path.
func (in *installer) rootFiles() (map[string]file, error) {
	if err := in.validateUserData(); err != nil {
		return nil, err
	}
	// All channels publish the same bytes, so the image cannot know its channel.
	group := file{content: []byte("GROUP=" + in.Channel + "\n"), mode: 0o644}
	files := map[string]file{"/etc/coreos/update.conf": group, "/" + oschannel.InstallFile: group}
	if len(in.UserData) > 0 {
		files["/var/lib/coreos-install/user_data"] = file{content: in.UserData, mode: 0o600}
	}
	if !in.CopyNetwork {
		return files, nil
	}
	others := len(files)
	for _, dir := range []string{"/run/systemd/network", "/etc/systemd/network"} { // the second wins, as in systemd
		if err := in.readNetwork(filepath.Join(in.Root, dir), files); err != nil {
			return nil, fmt.Errorf("cannot copy the network units: %w", err)
		}
	}
	if len(files) == others {
		in.Logger.Warn("no network units to copy in /run/systemd/network and /etc/systemd/network")
	}
	return files, nil
}

// readNetwork adds the files below dir. It follows links to files. A link to /dev/null becomes an empty file,
// which also masks a unit.
func (in *installer) readNetwork(dir string, files map[string]file) error {
	tree := os.DirFS(dir)
	return fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		if name == "." && errors.Is(err, fs.ErrNotExist) || err == nil && entry.IsDir() {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s: %w", dir, err)
		}
		source, target := filepath.Join(dir, name), "/etc/systemd/network/"+name
		if strings.ContainsFunc(name, func(r rune) bool { return r == '"' || unicode.IsControl(r) }) {
			return fmt.Errorf("%q has a quote or a control character in its name", source)
		}
		if link, _ := filepath.EvalSymlinks(source); link == os.DevNull {
			files[target] = file{mode: 0o644}
			return nil
		}
		info, err := os.Stat(source)
		if err != nil {
			return err
		}
		if !info.Mode().IsRegular() {
			return fmt.Errorf("%s is not a regular file", source)
		}
		f := file{mode: info.Mode().Perm()}
		if owner := info.Sys().(*syscall.Stat_t); oschannel.IsImage(in.Root) { // other systems have other IDs
			f.uid, f.gid = owner.Uid, owner.Gid
		} else if f.mode&0o004 == 0 {
			in.Logger.Warn("only root can read the copy: give it to the group systemd-network on the new machine", "file", target)
		}
		f.content, err = os.ReadFile(source)
		files[target] = f
		return err
	})
}

// addFiles writes files into an ext4 file system. The exit status of debugfs says nothing, so addFiles reads
// each file back, and checks the file system.
func (in *installer) addFiles(ctx context.Context, root *os.File, files map[string]file) error {
	e := ext4{in, procPath(root)}
	if err := e.check(ctx); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := e.writeFile(ctx, name, files[name]); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return e.check(ctx)
}

// ext4 is a file system in a file.
type ext4 struct {
	in   *installer
	path string
}

func (e ext4) check(ctx context.Context) error {
	out, err := e.in.tool(ctx, "e2fsprogs", "", "e2fsck", "-f", "-n", e.path)
	if err != nil {
		return fmt.Errorf("%w\n%s", err, strings.TrimSpace(out))
	}
	return nil
}

func (e ext4) writeFile(ctx context.Context, name string, f file) error {
	source, err := e.in.tempFile()
	if err != nil {
		return err
	}
	defer source.Close()
	if _, err := source.Write(f.content); err != nil {
		return err
	}
	var script []string
	for dir := path.Dir(name); dir != "/"; dir = path.Dir(dir) {
		found, err := e.stat(ctx, dir)
		if err != nil {
			return err
		}
		if strings.HasPrefix(found, "directory ") {
			break
		}
		if found != "" {
			return fmt.Errorf("%s is not a directory", dir)
		}
		script = slices.Insert(script, 0, `mkdir "`+dir+`"`) // for an existing directory, mkdir would leak an inode
	}
	quoted := `"` + name + `"`
	script = append(script, "rm "+quoted, `cd "`+path.Dir(name)+`"`, "write "+procPath(source)+` "`+path.Base(name)+`"`,
		fmt.Sprintf("set_inode_field %s mode 0%o", quoted, syscall.S_IFREG|uint32(f.mode)),
		fmt.Sprintf("set_inode_field %s uid %d", quoted, f.uid), fmt.Sprintf("set_inode_field %s gid %d", quoted, f.gid))
	if _, err := e.debugfs(ctx, strings.Join(script, "\n")+"\n", "-w", "-f", "-"); err != nil {
		return err
	}

	found, err := e.stat(ctx, name)
	if err != nil {
		return err
	}
	content, err := e.debugfs(ctx, "", "-R", "cat "+quoted)
	if err != nil {
		return err
	}
	if found != fmt.Sprintf("regular %04o %d:%d", uint32(f.mode), f.uid, f.gid) || content != string(f.content) {
		return fmt.Errorf("debugfs has not written the file: the partition or %s may be full", e.in.TempDir)
	}
	return nil
}

var statOutput = regexp.MustCompile(`Type: (.+?) +Mode: +(\d+)(?s:.*?)User: +(\d+) +Group: +(\d+)`)

// stat returns type, mode and owner, such as "regular 0600 0:0". It returns "" for a missing file.
func (e ext4) stat(ctx context.Context, name string) (string, error) {
	out, err := e.debugfs(ctx, "", "-R", `stat "`+name+`"`)
	if m := statOutput.FindStringSubmatch(out); m != nil {
		return fmt.Sprintf("%s %s %s:%s", m[1], m[2], m[3], m[4]), err
	}
	return "", err
}

func (e ext4) debugfs(ctx context.Context, input string, args ...string) (string, error) {
	return e.in.tool(ctx, "e2fsprogs", input, "debugfs", append(args, e.path)...)
}
