hosts 1 2
put config '{ "Network": "10.1.0.0/16" }'
start 1; start 2
await ping c1 10.1.2.2
grep -q MTU=1472 h1/subnet.env
grep -q 'vxlan is faster' h1.log
not prints BackendType etcdctl get $keys/subnets/10.1.1.0-24

backend '"Type": "udp"'
await connected
stream 10.1.2.2 -n 20M
stream fd00:1:0:2::2 -n 20M --set-mss 200
heals 'ip link del flannel0'
heals 'ip link set flannel0 down'

# As in flannel, a datagram is one bare IP packet: here a ping from 10.1.1.2 to 10.1.2.2.
pings() { on c2 nstat -asz IcmpInEchos | awk '/Icmp/ {print $2}'; }
before=$(pings)
echo garbage >/dev/udp/10.99.0.2/8285
env printf '\x45\0\0\x1c\0\0\0\0\x40\1\x63\xdc\x0a\1\1\2\x0a\1\2\2\x08\0\xf7\xff\0\0\0\0' >/dev/udp/10.99.0.2/8285
await prints "^$((before + 1))$" pings

# A TCP connection survives a crash.
stream 10.1.2.2 -t 2 -b 10M &
streaming=$!
await prints 5201 on c2 ss -tn
crash 2; start 2
wait $streaming
