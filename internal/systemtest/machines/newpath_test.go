//go:build linux

package machines_test

import "testing"

const projectWithNewPath = `services:
  db: {image: localhost/web, init: true, volumes: [/rows], x-fleet: {HealthGrace: 1s}}
  app: {image: localhost/web, init: true, volumes: ["/srv/app/files:/files"], depends_on: [db], x-fleet: {HealthGrace: 1s}}
`

func TestTheNextApplyCreatesAPathThatWasInDoubt(t *testing.T) {
	s := bootSite(t, 3, calm)
	s.form()
	for _, m := range s.machines {
		run(t, m, makeImage)
	}
	m, other := s.machines[0], s.machines[1]
	write(t, m, "/root/shop/compose.yaml", projectWithNewPath)
	write(t, other, "/etc/systemd/system/srv-app.mount", "[Mount]\nWhat=tmpfs\nType=tmpfs\nWhere=/srv/app\n")
	transcript(t, m, `
$ fleetctl cordon m2 && ! fleetctl apply shop
/srv/app/files is not created, because its disk is not mounted on m2: apply again later`)
	run(t, other, "rm /etc/systemd/system/srv-app.mount")
	transcript(t, m, `
$ fleetctl apply shop && fleetctl apply shop
/srv/app/files exists on no machine, so it is created
^Nothing to change$`)
	s.powerOff(1)
	transcript(t, m, `
$ sed -i s,/srv/app/files,/srv/new, shop/compose.yaml
$ eventually ! fleetctl apply -n shop
^Error .*compose.yaml: line 3: service app: volumes: /srv/new is not created, because m2 .*: apply again when m2 is back`)
}
