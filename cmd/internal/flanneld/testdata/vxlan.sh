hosts 1 2
backend '"Type": "vxlan"'
start 1; start 2
await connected
stream 10.1.2.2 -n 20M
diff h1/subnet.env - <<END
FLANNEL_NETWORK=10.1.0.0/16
FLANNEL_SUBNET=10.1.1.1/24
FLANNEL_IPV6_NETWORK=fd00:1::/56
FLANNEL_IPV6_SUBNET=fd00:1:0:1::1/64
FLANNEL_MTU=1450
FLANNEL_IPMASQ=false
END
prints '^\{"PublicIP":"10.99.0.1","BackendType":"vxlan","BackendData":\{"VtepMAC":"[0-9a-f:]{17}"\}' etcdctl get $keys/subnets/10.1.1.0-24
restarts_without_loss

heals 'ip route del 10.1.2.0/24'
heals 'ip route replace 10.1.2.0/24 via 10.99.0.254'
heals 'ip neigh del 10.1.2.0 dev flannel.1'
heals 'bridge fdb del $(bridge fdb show dev flannel.1 | cut -c-17) dev flannel.1'
heals 'ip addr flush dev flannel.1'
heals 'ip link set flannel.1 down'
heals 'ip link set flannel.1 address 02:00:00:00:00:07'
heals 'ip link del flannel.1'
heals 'ip link set eth0 down; ip link set eth0 up; ip route add default via 10.99.0.254'
on h1 ip link set eth0 mtu 1480
await grep -q MTU=1430 h1/subnet.env

# A revoked lease returns.
etcdctl rm $keys/subnets/10.1.1.0-24 >/dev/null
await prints 10.1.1.0/24 flanneld leases
await connected

# Without the store, traffic continues, also after a repair and after a restart.
kill $etcd; wait $etcd
heals 'ip link del flannel.1'
stop 2; launch 2
await prints 'waiting for config' on h2 flanneld status
await connected
start_etcd
await test -e h2/subnet.env

# Leases of flannel 0.11 and 0.28 count, and invalid ones do no harm.
put subnets/garbage '{'
put subnets/10.1.79.0-24 '{"PublicIP":"10.99.0.79","BackendType":"vxlan","BackendData":{"VtepMAC":"no"}}'
put subnets/10.1.80.0-24 '{"PublicIP":"10.99.0.80","BackendType":"vxlan","BackendData":{"VtepMAC":"c6:5b:5d:58:9c:a8"}}'
put subnets/10.1.81.0-24 '{"PublicIP":"10.99.0.81","PublicIPv6":null,"BackendType":"vxlan","BackendData":{"VNI":1,"VtepMAC":"96:76:be:a9:81:f5"}}'
await prints '10.1.81.0/24 via 10.1.81.0 dev flannel.1 proto 141 onlink' on h1 ip route
prints 'c6:5b:5d:58:9c:a8 dev flannel.1 dst 10.99.0.80 self permanent' on h1 bridge fdb
prints 'Error: +lease 10.1.79.0/24: invalid VtepMAC "no".*exit status 1' on h1 flanneld status

# The entries of a peer that has left during a restart are removed, and old routes of flannel too.
stop 1
etcdctl rm $keys/subnets/10.1.80.0-24 >/dev/null
on h1 ip route add 10.1.90.0/24 via 10.1.90.0 dev flannel.1 onlink
start 1
not prints '\.[89]0|fd00:1:0:50::' on h1 sh -c 'ip route; ip -6 route; ip neigh; bridge fdb'

# The hosts keep their config if the kernel refuses the new one.
backend '"Type": "vxlan", "MTU": 60'
await grep -q 'returning to the previous network config' h1.log
await connected

# The hosts follow a new config.
backend '"Type": "vxlan", "VNI": 7, "Port": 4789, "GBP": true, "DirectRouting": true'
await prints '10.1.2.0/24 via 10.99.0.2 dev eth0' on h1 ip route
prints 'vxlan id 7 .* dstport 4789 .*gbp' on h1 ip -d link show flannel.7
not prints flannel.1 on h1 ip link
await connected

# A host keeps its subnet with a new address. An old connection to etcd may have to time out first.
patience=60 heals 'ip addr del 10.99.0.1/24 dev eth0; ip addr add 10.99.0.11/24 dev eth0'

# If another host takes the subnet, flanneld fails.
put subnets/10.1.2.0-24 '{"PublicIP":"10.99.0.66"}'
not wait ${pid[2]}
grep -q 'belongs to 10.99.0.66 now' h2.log
