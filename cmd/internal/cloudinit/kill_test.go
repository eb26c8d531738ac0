//go:build linux

package cloudinit

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// The test applies firstConfig and then nextConfig. If it can create users, it appends firstUsers
// and nextUsers.
const (
	firstConfig = `#cloud-config
hostname: node1
write_files:
- {path: /etc/app/a, content: "a\n", permissions: "0600"}
- {path: /etc/app/b, content: "b\n"}
coreos:
  units:
  - {name: app.service, enable: true, content: "[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n"}
`
	firstUsers = `users:
- {name: ann, groups: [ops], ssh_authorized_keys: [ssh-ed25519 AAAA ann@a]}
- {name: bob, passwd: $6$hash, gecos: Bob, ssh_authorized_keys: [ssh-ed25519 BBBB bob@a]}
`
	nextConfig = `#cloud-config
hostname: node2
write_files:
- {path: /etc/app/b, content: "next\n"}
- {path: /etc/app/c, content: "c\n"}
`
	nextUsers = `users:
- {name: bob, passwd: $6$other, gecos: Robert, groups: [ops], ssh_authorized_keys: [ssh-ed25519 CCCC bob@b]}
- {name: eve, ssh_authorized_keys: [ssh-ed25519 EEEE eve@a]}
`
)

// The test simulates power cuts: it kills the program and its child processes after
// different times. The next run must give the same result as a run without a kill.
func TestARunAfterAKilledOneCompletesTheMachine(t *testing.T) {
	t.Parallel()
	first, next := firstConfig, nextConfig
	if _, err := exec.LookPath("useradd"); err == nil && os.Geteuid() == 0 {
		first, next = first+firstUsers, next+nextUsers
	}
	config := filepath.Join(t.TempDir(), "config.yaml")
	start := func(root, text string) *exec.Cmd {
		t.Helper()
		if err := os.WriteFile(config, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command("coreos-cloudinit", "-prune", "-root", root, "-from-file", config)
		cmd.Env = append(os.Environ(), "SOURCE_DATE_EPOCH=1700000000") // /etc/shadow has the day, which may end during the test
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		return cmd
	}
	run := func(root, text string) {
		t.Helper()
		if out, err := start(root, text).CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
	}
	for _, c := range []struct {
		name    string
		prepare func(root string)
		text    string
	}{
		{"the first configuration", func(string) {}, first},
		{"the next configuration", func(root string) { run(root, first) }, next},
	} {
		whole := killedRoot(t)
		c.prepare(whole)
		began := time.Now()
		run(whole, c.text)
		took := time.Since(began)
		want := describe(t, whole)

		const rounds = 15
		for i := range rounds {
			root := killedRoot(t)
			c.prepare(root)
			cmd := start(root, c.text)
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			after := took * time.Duration(i+1) / rounds
			timer := time.AfterFunc(after, func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) })
			_ = cmd.Wait()
			timer.Stop()
			run(root, c.text)
			if got := describe(t, root); got != want {
				t.Errorf("%s, killed after %v: the result of the next run also has\n%s\nand lacks\n%s",
					c.name, after, without(got, want), without(want, got))
			}
		}
	}
}

// A run can be killed between the creation of a directory and the change of its owner. sshd reads
// no key from a directory that the user cannot enter.
func TestAKeyDirectoryOfAKilledRunGetsItsOwner(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("useradd"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and useradd")
	}
	root, config := killedRoot(t), filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(config, []byte(firstConfig+firstUsers), 0o644); err != nil {
		t.Fatal(err)
	}
	run := func() string {
		if out, err := exec.Command("coreos-cloudinit", "-root", root, "-from-file", config).CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return describe(t, filepath.Join(root, "home"))
	}
	want := run()
	keys := filepath.Join(root, "home/ann/.ssh")
	if err := errors.Join(os.RemoveAll(keys), os.Mkdir(keys, 0o700)); err != nil {
		t.Fatal(err)
	}
	if got := run(); got != want {
		t.Errorf("got\n%s\nwant\n%s", without(got, want), without(want, got))
	}
}

// killedRoot returns the directory of a new image, with the files that useradd needs.
func killedRoot(t *testing.T) string {
	t.Helper()
	root := t.TempDir()
	for name, text := range map[string]string{
		"etc/passwd":        "root:x:0:0:root:/root:/bin/sh\n",
		"etc/group":         "root:x:0:\n",
		"etc/shadow":        "root:*:1::::::\n",
		"etc/gshadow":       "root:*::\n",
		"etc/login.defs":    "USERGROUPS_ENAB yes\nHOME_MODE 0700\n",
		"etc/skel/.profile": "# profile\n",
		"etc/skel/.bashrc":  "# bashrc\n",
	} {
		at := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(at), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(at, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

// without returns the lines of text that other does not contain.
func without(text, other string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		if !strings.Contains(other, line) {
			b.WriteString(line)
		}
	}
	return b.String()
}

// describe lists all files with modes, owners and contents. It omits the backup files of useradd.
// It also omits gshadow, because a group can be missing there.
func describe(t *testing.T, root string) string {
	t.Helper()
	var b strings.Builder
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == root {
			return err
		}
		name := strings.TrimPrefix(path, root)
		if filepath.Dir(name) == "/etc" && (strings.HasSuffix(name, "-") || strings.HasSuffix(name, "+") || name == "/etc/.pwd.lock" || name == "/etc/gshadow") {
			return nil
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		stat := info.Sys().(*syscall.Stat_t)
		fmt.Fprintf(&b, "%s %v %d:%d", name, info.Mode(), stat.Uid, stat.Gid)
		switch d.Type() {
		case 0:
			text, err := os.ReadFile(path)
			fmt.Fprintf(&b, " %q\n", text)
			return err
		case fs.ModeSymlink:
			target, err := os.Readlink(path)
			fmt.Fprintf(&b, " -> %s\n", target)
			return err
		}
		b.WriteString("\n")
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return b.String()
}

// homeRoot returns an image in which a complete run has created ann, and a function that applies the configuration again.
func homeRoot(t *testing.T) (root string, run func() error) {
	t.Helper()
	if _, err := exec.LookPath("useradd"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and useradd")
	}
	root = killedRoot(t)
	config := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(config, []byte("#cloud-config\nusers: [{name: ann}]\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	run = func() error {
		if out, err := exec.Command("coreos-cloudinit", "-root", root, "-from-file", config).CombinedOutput(); err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return nil
	}
	if err := run(); err != nil {
		t.Fatal(err)
	}
	// The test copies this directory itself: the useradd of Debian 12 fails to do so in an image.
	inDir(t, root, `mkdir -m 750 etc/skel/.config; seq 5000 >etc/skel/.config/long
		cp -a etc/skel/.config home/ann; chown -R --reference home/ann home/ann/.config`)
	return root, run
}

func inDir(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// markUnfinished writes the state that a run leaves if it is killed.
const markUnfinished = `echo '{"version": 1, "users": {"ann": {"unfinished": true}}}' >$(ls var/lib/coreos-cloudinit/state/*.json)`

// useradd gives each directory and file first its owner, then its mode, and then its content.
func TestAHomeIsCompletedAfterEachStepOfUseradd(t *testing.T) {
	t.Parallel()
	const emptyHome = "rm -r ann/.config ann/.profile ann/.bashrc; "
	for killedAfter, script := range map[string]string{
		"mkdir of the home":       emptyHome + "chown 0:0 ann; chmod 0 ann",
		"first chmod of the home": emptyHome + "chown 0:0 ann; chmod 755 ann",
		"chown of the home":       emptyHome + "chmod 755 ann",
		"mkdir of a directory":    "rm ann/.config/long; chown 0:0 ann/.config; chmod 700 ann/.config",
		"chown of a directory":    "rm ann/.config/long; chmod 700 ann/.config",
		"chown of a file":         ": >ann/.profile; chmod 600 ann/.profile",
		"first write of a file":   "truncate -s 8192 ann/.config/long",
	} {
		root, run := homeRoot(t)
		homes := filepath.Join(root, "home")
		want := describe(t, homes)
		inDir(t, root, markUnfinished)
		inDir(t, homes, script)
		if err := run(); err != nil {
			t.Fatal(err)
		}
		if got := describe(t, homes); got != want {
			t.Errorf("killed after the %s: got\n%.200s\nwant\n%.200s", killedAfter, without(got, want), without(want, got))
		}
	}
}

func TestCompletingAHomeKeepsTheChangesOfItsUser(t *testing.T) {
	t.Parallel()
	root, run := homeRoot(t)
	homes := filepath.Join(root, "home")
	inDir(t, root, markUnfinished)
	inDir(t, homes, "chmod 755 ann ann/.config; seq 100 >ann/.config/long")
	want := describe(t, homes)
	if err := run(); err != nil {
		t.Fatal(err)
	}
	if got := describe(t, homes); got != want {
		t.Errorf("got\n%.200s\nwant\n%.200s", without(got, want), without(want, got))
	}
}

func TestAHomeThatWasCreatedAgainInPartIsCompleted(t *testing.T) {
	t.Parallel()
	root, run := homeRoot(t)
	homes := filepath.Join(root, "home")
	want := describe(t, homes)
	inDir(t, root, "rm -r home/ann; mv etc/skel skel; ln -s skel etc/skel")
	if run() == nil {
		t.Fatal("got no error, although /etc/skel is a link to itself")
	}
	inDir(t, root, "rm etc/skel; mv skel etc/skel")
	if err := run(); err != nil {
		t.Fatal(err)
	}
	if got := describe(t, homes); got != want {
		t.Errorf("got\n%.200s\nwant\n%.200s", without(got, want), without(want, got))
	}
}
