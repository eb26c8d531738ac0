hosts 1 2
watch() { launch $1 -watch-networks -subnet-dir "$WORK/h$1" -ip-masq -ip-blackhole-route; }
add() {
	put $1/config '{"Network": "10.2.0.0/16", "EnableIPv6": true, "IPv6Network": "fd00:2::/56", "Backend": {"Type": "'$1'"}}'
	await test -e h1/$1.env
}
remove() { etcdctl rm --recursive $keys/$1 >/dev/null; }
dataplane() { on h1 sh -c 'ip link; ip route; ip -6 route; nft list ruleset' | grep -E 'flannel|10\.2\.|fd00:2:' || true; }
clean() { [ -z "$(dataplane; on h1 ss -Hlun sport 8285; find h1 -name "*$1*")" ]; }
watch 1; watch 2

for type in vxlan host-gw alloc udp; do
	echo "$type: removed while flanneld runs"
	add $type
	await test -e h2/$type.env
	remove $type
	await clean $type

	echo "$type: removed while flanneld is stopped"
	add $type
	stop 1
	prints 'blackhole 10.2.*masquerade' dataplane
	remove $type
	watch 1
	await clean $type
done
stop 2

echo "a restart without the store removes nothing"
add vxlan
before=$(dataplane)
stop 1
FLANNELD_ETCD_ENDPOINTS=http://10.99.0.254:1 watch 1
await grep -q 'failed to list the networks' h1.log
stop 1
[ "$(dataplane)" = "$before" ]
rm h1/vxlan.env
watch 1
await test -e h1/vxlan.env
remove vxlan
await clean vxlan

echo "removed after the network has failed"
put full/subnets/10.2.1.0-24 '{"PublicIP": "10.99.0.9"}'
put full/config '{"Network": "10.2.0.0/16", "SubnetMax": "10.2.1.0", "Backend": {"Type": "vxlan"}}'
await grep -q 'network failed.*network=full' h1.log
remove full
await clean full
