//go:build linux && soak

package machines_test

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

// bootRepositorySite boots a machine for a cluster, and a second one for the repository and for the restored cluster.
func bootRepositorySite(t *testing.T, programs ...string) *site {
	t.Parallel()
	return newSite(t, 2, func(c *machinelab.Config) {
		withLoopDevices(c)
		c.Files["/etc/strake.yaml"] = machinelab.File{Content: quickCopies}
		for _, name := range programs {
			path, err := exec.LookPath(name)
			ok(t, err)
			c.Programs["/usr/bin/"+name] = path
		}
	})
}

// backUpAndRestore uses a repository, first with the wrong arguments, whose error must match a pattern.
func (s *site) backUpAndRestore(right, wrong, refusal string) {
	m, fresh := s.unpack("copies.txtar"), s.machines[1]
	const read = "podman exec wiki busybox cat /pages/page /files/logo | xargs"
	transcript(s.T, m, `
$ ./strake up && echo Copies=1 >>wiki/wiki.container && fleetctl apply wiki && podman exec wiki sh -c 'echo one >/pages/page'
$ strake recovery-key >key && ! strake backup --to `+wrong+` >refusal 2>&1 && cat refusal && strake status
`+refusal+`
^Warning: volume .+ gets no backups
$ strake backup --to `+right+` && fleetctl volume list
old, tested
$ strake backup --to `+strings.Fields(right)[0]+`
$ podman exec wiki sh -c 'echo two >>/pages/page' && fleetctl volume restore --yes systemd-pages && `+read+`
^one logo$
$ ! { cat refusal; strake status; journalctl; } | grep hush-`)
	write(s.T, fresh, "/root/key", run(s.T, m, "strake recovery-key"))
	s.powerOff(0)
	transcript(s.T, fresh, `
$ ! ./strake restore --key-file key --from `+wrong+`
`+refusal+`
$ ./strake restore --key-file key --from `+right+`
$ fleetctl volume restore --all --yes && `+read+`
^one logo$`)
}

func TestSoakBackupsOverSFTP(t *testing.T) {
	s := bootRepositorySite(t)
	server, addr := s.machines[1], s.hosts[1].Addr()
	hostKey := run(t, server, "mkdir -p /run/sshd && ssh-keygen -A >&2 && /usr/sbin/sshd && cat /etc/ssh/ssh_host_ed25519_key.pub")
	keys := ""
	for _, m := range s.machines {
		write(t, m, "/root/.ssh/known_hosts", fmt.Sprintln(addr, hostKey))
		keys += run(t, m, "ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519 && cat /root/.ssh/id_ed25519.pub") + "\n"
	}
	write(t, server, "/root/.ssh/authorized_keys", keys)
	// Otherwise sshd would refuse the right user for a while after the wrong one.
	run(t, server, "echo PerSourcePenalties no >/etc/ssh/sshd_config.d/lab.conf && kill -HUP $(cat /run/sshd.pid)")
	s.backUpAndRestore(fmt.Sprintf("sftp:root@%s:/srv/restic", addr), fmt.Sprintf("sftp:nobody@%s:/srv/restic", addr), "Permission denied")
}

func TestSoakBackupsToS3(t *testing.T) {
	s := bootRepositorySite(t, "rclone")
	addr := fmt.Sprint(s.hosts[1].Addr(), ":9000")
	transcript(t, s.machines[1], `
$ mkdir /srv/s3 && systemd-run --description=S3 rclone serve s3 --auth-key strake,hush-right --addr `+addr+` /srv/s3
$ eventually curl -s http://`+addr)
	for _, m := range s.machines {
		for _, name := range []string{"right", "wrong"} {
			write(t, m, "/root/"+name+".env", "AWS_ACCESS_KEY_ID=strake\nAWS_SECRET_ACCESS_KEY=hush-"+name+"\n")
		}
	}
	repository := "s3:http://" + addr + "/strake --env-file "
	s.backUpAndRestore(repository+"right.env", repository+"wrong.env", "(?i)signature|access denied")
}

func TestSoakTheLastOfTwoMachinesGoesOnWithItsCopy(t *testing.T) {
	s := bootPools(t, 2, quickCopies)
	m, last := s.unpack("copies.txtar"), s.machines[1]
	run(t, m, "/root/strake up")
	s.join(last, m)
	transcript(t, m, `
$ echo Copies=2 >>wiki/wiki.container && fleetctl apply wiki && podman exec wiki sh -c 'echo one >/pages/page'
$ eventually `+allCopied)
	s.powerOff(0)
	transcript(t, last, `
$ eventually ! strake status
strake recover$
$ strake recover --yes
$ eventually ! strake status
fleetctl volume failover
$ ! podman container exists wiki && ! fleetctl volume failover systemd-pages </dev/null
m1 must be off
$ fleetctl volume failover --yes systemd-pages && podman exec wiki sh -c 'echo two >>/pages/page && busybox cat /pages/page /files/logo' | xargs
^one two logo$`)
}
