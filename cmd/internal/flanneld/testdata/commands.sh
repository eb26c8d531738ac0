hosts 1 2
prints '^v0.11.0' flanneld -version
prints 'unknown flag --bogus.*exit status 2' flanneld -bogus
prints 'FLANNELD_HEALTHZ_PORT.*exit status 1' env FLANNELD_HEALTHZ_PORT=abc flanneld
prints 'out of acceptable range.*exit status 1' flanneld -subnet-lease-renew-margin 0
prints 'Unable to find default route.*exit status 1' flanneld
prints 'Failed to find interface.*exit status 1' on h1 flanneld -iface eth7
prints 'public-ip: .*exit status 1' on h1 flanneld -public-ip one

# The choice of the interface. The unknown backend ends flanneld.
backend '"Type": "pigeon"'
prints 'name=eth0 .*unknown backend type: pigeon.*exit status 1' on h1 flanneld
prints name=br0 on h1 flanneld -iface eth7 -iface 10.1.1.1
prints name=br0 on h1 flanneld -iface eth7 -iface-regex '^10\.1{1,2}\.'
prints name=br0 on h1 flanneld -iface-can-reach 10.1.1.2
prints 'name=eth0 address=10.99.0.1 public=192.0.2.1' on h1 flanneld -public-ip 192.0.2.1

# Before there is a config, flanneld is alive but not ready.
etcdctl rm $keys/config >/dev/null
FLANNELD_IP_MASQ=true launch 1 -healthz-port 8080 -iptables-resync 5
await prints '^flanneld is running$' curl -sf 10.99.0.1:8080/healthz
prints '503.*not ready yet' curl -si 10.99.0.1:8080/readyz
backend '"Type": "vxlan"'
await prints '^flanneld is ready$' curl -sf 10.99.0.1:8080/readyz
prints 'another flanneld runs' on h1 flanneld

# examples/overlay joins the same network, with a reserved subnet.
prints 'subnet is taken.*exit status 1' flanneld reserve 10.1.1.0/24 10.99.0.2
flanneld reserve 10.1.50.0/24 10.99.0.2
on h2 overlay $FLANNELD_ETCD_ENDPOINTS &>h2.log &
await ping c1 10.1.50.0
prints '10.1.50.0/24 +10.99.0.2 +vxlan +never' flanneld leases
await prints 'flannel_peers\{network="/coreos.com/network"\} 1' curl -s 10.99.0.1:8080/metrics
on h1 flanneld status

flanneld docker-opts -f h1/subnet.env -d docker.env
diff docker.env - <<END
DOCKER_OPT_BIP="--bip=10.1.1.1/24"
DOCKER_OPT_IPMASQ="--ip-masq=false"
DOCKER_OPT_MTU="--mtu=1450"
DOCKER_OPTS=" --bip=10.1.1.1/24 --ip-masq=false --mtu=1450"
END
DOCKER_OPTS=--debug flanneld docker-opts -f h1/subnet.env -d docker.env -c -m -k OPTIONS
prints '^OPTIONS="--debug --bip=10.1.1.1/24 --mtu=1450"$' cat docker.env
prints 'no such file.*exit status 1' flanneld docker-opts -f missing

# Links with the names of flannel's script take its options.
for name in mk-docker-opts.sh mk-docker-opts; do
	ln -s "$(command -v flanneld)" $name
	./$name -f h1/subnet.env -d $name.env -c -k OPTIONS
	prints '^OPTIONS=" --bip=10.1.1.1/24 --ip-masq=false --mtu=1450"$' cat $name.env
	./$name -cm -fh1/subnet.env -d$name.env
	prints '^DOCKER_OPTS=" --bip=10.1.1.1/24 --mtu=1450"$' cat $name.env
	prints "^$name: unknown flag -x.*exit status 1" ./$name -x
	prints 'no such file.*exit status 1' ./$name -f missing
done

# A host moves if the config no longer allows its subnet.
put config '{"Network": "10.5.0.0/16", "Backend": {"Type": "vxlan"}}'
await grep -q SUBNET=10.5. h1/subnet.env
not prints '10\.1\.[05]' on h1 sh -c 'ip route; nft list ruleset'
