hosts 1 2
backend '"Type": "host-gw"'
start 1; start 2
await connected
stream 10.1.2.2 -n 20M
grep -q MTU=1500 h1/subnet.env
restarts_without_loss
heals 'ip route del 10.1.2.0/24'
heals 'ip link set eth0 down; ip link set eth0 up'

# A foreign route stays, also behind a metric. A route that flannel has left is taken over.
stop 1
on h1 sh -c 'ip route add default via 10.99.0.254; ip route flush proto 141; ip route add 10.1.2.0/24 dev br0 metric 100'
start 1
await prints 'Error: +this host has another route to 10.1.2.0/24 through br0' on h1 flanneld status
prints '^10.1.2.0/24 dev br0 scope link metric 100 *$' on h1 ip route show 10.1.2.0/24
stop 1
on h1 sh -c 'ip route del 10.1.2.0/24; ip route add 10.1.2.0/24 via 10.99.0.2'
start 1
await prints '^10.1.2.0/24 via 10.99.0.2 dev eth0 proto 141 *$' on h1 ip route show 10.1.2.0/24

# A host behind a router is an error, but only for its own route.
put subnets/10.1.80.0-24 '{"PublicIP":"192.0.2.1","BackendType":"host-gw"}'
await prints 'Error: +10.1.80.0/24: network is unreachable' on h1 flanneld status
await connected

# alloc leaves the routes to the operator.
backend '"Type": "alloc"'
await not prints 10.1.2.0 on h2 sh -c 'flanneld leases | grep host-gw'
await not prints 'proto 141' on h2 ip route
