//go:build linux

package machines_test

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"testing"
)

func TestADeployDoesNoHarmToAnotherApplication(t *testing.T) {
	t.Parallel()
	r := bootRack(t, 3, "")
	r.form()
	m := r.unpack("owners.txtar")
	const (
		address = "10.77.0.2"
		curl    = "curl -sv -m 5 -k --resolve " + shopName + ":443:" + address + " https://" + shopName + "/"
	)
	transcript(t, m, `
$ strake https --all-machines && `+setOwnCertificate+` && fleetctl apply shop
$ ! fleetctl apply n8n
compose.yaml: line 4: .*port 443 belongs to the proxy that serves HTTPS for all sites: remove this port, and give the option Host
$ ! fleetctl apply --name staging shop
compose.yaml: line 14: .*shop-rows has the data that the application shop has written on m., and shop-db.container still writes it
compose.yaml: line 8: .*https://shop.example.com belongs to shop-web.container of the application shop
$ fleetctl list-units --no-legend --fields=unit | sort -u | xargs
^ingress.service shop-db.container shop-web.container$`)

	client := r.client(&tls.Config{InsecureSkipVerify: true})
	client.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return r.outside.DialContext(ctx, network, address+":443")
	}
	starts := func() (all string) {
		for _, m := range r.machines {
			all += run(t, m, "systemctl show -p InvocationID shop-web shop-db")
		}
		return all
	}
	before := starts()
	visitors := r.startRequests(client, byName)
	transcript(t, m, `
$ fleetctl apply -f shop/compose.yaml -f gated.yaml && strake status
^https://shop.example.com .* shop-gate.container on
$ fleetctl rollback shop && strake status
^https://shop.example.com .* shop-web.container on
$ ! fleetctl apply next
add --take-over to move the site here
$ fleetctl apply --take-over next && strake status && fleetctl releases shop
^https://shop.example.com .* next-web.container on
take-over\s+succeeded
$ fleetctl apply --take-over shop && strake status
^https://shop.example.com .* shop-web.container on`)
	visitors.wantNoLoss("the site has passed four times")
	if after := starts(); after != before {
		t.Errorf("a site has restarted units on its way: got the runs\n%s\nwant\n%s", after, before)
	}

	transcript(t, m, `
$ fleetctl stop shop-web
$ eventually `+curl+`
subject: CN=shop.example.com
^< HTTP/\S+ 503
$ eventually strake status
^https://shop.example.com .* stopped$
$ cd shop && sed -i 's/shop-rows/shop-rows-17/' compose.yaml && fleetctl apply --start-empty db && `+curl+`
^replace shop-db.container
^< HTTP/\S+ 503
$ cd shop && fleetctl apply && `+curl+`
^start shop-web.container
^< HTTP/\S+ 200`)
}

func TestAnOldClientCannotRemoveTheSafeDefaults(t *testing.T) {
	old := programOf(t, withoutDefaults)
	t.Parallel()
	r := bootRack(t, 1, "")
	run(t, r.machines[0], "/root/strake up")
	m := r.unpack("defaults.txtar")
	write(t, m, "/root/old/fleetctl", string(old))
	const stored = "for unit in store-db watch-agent; do fleetctl cat $unit; done"
	transcript(t, m, `
$ chmod +x old/fleetctl && mkdir /mnt/media && sed -i '/x-fleet/d' */compose.yaml && fleetctl apply store && fleetctl apply watch
$ old/fleetctl apply store; old/fleetctl apply watch; `+stored+`
^PrivatePorts=yes$
^Admit=own$
^Pool=auto$
^Store=no$
$ eventually strake status`)
}

// withoutDefaults is version 0.4.0.
const withoutDefaults = "f2080e28"
