//go:build linux

package machines_test

import (
	"testing"
	"time"
)

func TestUnitsHealAndADrainHasAWayBack(t *testing.T) {
	s := bootSite(t, 3, calm)
	s.form()
	m1, m2 := s.machines[0], s.machines[1]
	const install = "install -D /bin/busybox /opt/app/httpd && hostname >/opt/app/index.html"
	write(t, m1, "/root/app.service", "[Service]\nExecStart=/opt/app/httpd -f -p 8090 -h /opt/app\nExecStop=/bin/sleep 2\n"+
		"[X-Fleet]\nMachineMetadata=hostname=m1\nMachineMetadata=hostname=m2\nPrefer=hostname=m1\nHealthCheck=http://127.0.0.1:8090/\nHealthGrace=1s\n")
	transcript(t, m1, `
$ `+install+` && fleetctl start app && ! fleetctl drain m1
drain of app.service from m1 to m2: failed: app.service has failed \(exit-code\) on m2
$ curl -s 10.77.0.1:8090 && strake status && fleetctl uncordon m1
^m1$
^Warning: app.service stays on m1`)

	// Podman waits for ever for the check of a frozen container.
	m3 := s.machines[2]
	run(t, m3, makeImage)
	write(t, m3, "/root/web.container", "[Container]\nImage=localhost/web\nRunInit=yes\nPublishPort=81:80\nVolume=/etc/machine-id:/www/index.html:ro\n"+
		"HealthCmd=wget -q -O - http://127.0.0.1/\nHealthInterval=2s\nHealthTimeout=2s\nStopTimeout=1\nNotify=healthy\n[X-Fleet]\nMachineMetadata=hostname=m3\n")
	run(t, m3, "fleetctl start /root/web.container && kill -STOP $(podman top systemd-web hpid comm | awk '/httpd/ {print $1; exit}') && ! curl -s -m 1 10.77.0.3:81")

	// The restart of the frozen server fails, because its program is gone.
	run(t, m2, install)
	run(t, m1, "rm /opt/app/httpd && systemctl kill -s STOP app")
	start := time.Now()
	awaitOutput(t, m1, "curl -s -m 1 app.strake.internal:8090", "m2")
	t.Logf("the unit answers on m2 after %.0f s", time.Since(start).Seconds())
	awaitOutput(t, m1, "strake status | grep ^Warning", "Warning: app.service kept failing on m1, and was moved to m2")
	awaitOutput(t, m3, "curl -s -m 1 -o /dev/null -w '%{http_code}' 10.77.0.3:81", "200")
}
