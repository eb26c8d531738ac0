hosts 1 2
put blue/config '{"Network": "10.2.0.0/16", "Backend": {"Type": "vxlan", "VNI": 2}}'
launch 1 -watch-networks -subnet-dir h1 -ip-masq
launch 2 -networks blue,green -subnet-dir h2
put green/config '{"Network": "10.3.0.0/16", "Backend": {"Type": "udp", "Port": 8286}}'
reaches() { [ -e h2/$1.env ] && . h2/$1.env && ping h1 ${FLANNEL_SUBNET%.*}.0; }
await reaches blue
await reaches green

# Two networks cannot share a device.
put red/config '{"Network": "10.4.0.0/16", "Backend": {"Type": "vxlan", "VNI": 2}}'
await grep -q 'network=red .*another network uses flannel.2' h1.log
await reaches blue

# A host leaves a network that is deleted.
etcdctl rm --recursive $keys/green
await not test -e h1/green.env
not prints 'flannel-green|8286|10\.3\.' on h1 sh -c 'ip link; ip route; nft list ruleset'
await reaches blue

# The removal of a network leaves a device that belongs to another one.
before=$(ip -n h1 link show flannel.2)
etcdctl rm --recursive $keys/red
put green/config '{"Network": "10.3.0.0/16", "Backend": {"Type": "udp", "Port": 8286}}'
await test -e h1/green.env
[ "$(ip -n h1 link show flannel.2)" = "$before" ]
