hosts 1 2
backend '"Type": "wireguard", "PSK": "c3RyYWtlIHRlc3Qga2V5IG9mIDMyIGJ5dGVzIC4uLi4="'

if ! ip link add probe type wireguard 2>/dev/null; then
	prints 'this kernel has no WireGuard.*exit status 1' on h1 flanneld
	# wireguard-go provides the devices. Each host needs its own /run for the control socket.
	for n in 1 2; do
		nsenter --net=/run/netns/h$n unshare --mount sh -c 'mount -t tmpfs tmpfs /run && exec wireguard-go -f flannel-wg' &>/dev/null &
		mounts[n]=--mount=/proc/$!/ns/mnt
		await test -e /proc/$!/root/run/wireguard/flannel-wg.sock
	done
fi
start 1; start 2
patience=30 await connected # a lost handshake is repeated after 5 seconds
stream 10.1.2.2 -n 5M
grep -q MTU=1420 h1/subnet.env
prints '^600$' stat -c %a h1/state/wgkey
restarts_without_loss
heals 'ip route del 10.1.0.0/16'

# A new MTU keeps the device.
device=$(on h1 ip -o link show flannel-wg | cut -d: -f1)
backend '"Type": "wireguard", "PSK": "c3RyYWtlIHRlc3Qga2V5IG9mIDMyIGJ5dGVzIC4uLi4=", "MTU": 1540'
await prints "^$device: flannel-wg.* mtu 1460 " on h1 ip link show flannel-wg

# The route of the host's own network stays.
stop 1
on h1 sh -c 'ip route del 10.1.0.0/16; ip address add 10.1.99.1/16 dev eth0'
start 1
await prints 'Error: +this host has another route to 10.1.0.0/16 through eth0' on h1 flanneld status
prints '^10.1.0.0/16 dev eth0 proto kernel scope link src 10.1.99.1 *$' on h1 ip route show 10.1.0.0/16
heals 'ip address del 10.1.99.1/16 dev eth0'

# A host with a new key replaces its old one.
stop 2; rm h2/state/wgkey; start 2
patience=30 await connected

# A host without a lease is locked out.
stop 2
etcdctl rm $keys/subnets/10.1.2.0-24 >/dev/null
await not connected

# The device goes with its network.
stop 1
put blue/config '{"Network": "10.1.0.0/16", "Backend": {"Type": "wireguard"}}'
launch 1 -watch-networks -subnet-dir "$WORK/h1"
await test -e h1/blue.env
etcdctl rm --recursive $keys/blue
await not prints flannel-wg ip -n h1 link
