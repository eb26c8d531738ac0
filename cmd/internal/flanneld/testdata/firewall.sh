hosts 1 2
backend '"Type": "vxlan"'
ip addr add 192.0.2.1/32 dev switch
ip route add 10.1.0.0/16 via 10.99.0.1
touch /run/netns/outside
mount --bind /proc/$$/ns/net /run/netns/outside

# arrives FROM TO ADDRESS SOURCE succeeds if a ping arrives with this source address, and returns.
arrives() {
	on $2 nft "flush ruleset; table ip test { chain input { type filter hook input priority 0; icmp type echo-request ip saddr != $4 drop; }; }"
	ping $1 $3
}

start 1 -ip-masq -ip-masq-except=192.0.2.0/24 -ip-blackhole-route; start 2 -ip-masq
await arrives c1 c2 10.1.2.2 10.1.1.2
await arrives c1 outside 10.99.0.254 10.99.0.1
await arrives c1 outside 192.0.2.1 10.1.1.2
await arrives outside c1 10.1.1.2 10.99.0.254
await arrives outside c2 10.1.2.2 10.1.1.0
prints 'blackhole 10.1.0.0/16' on h1 ip route

on h1 nft flush ruleset
await arrives c1 outside 10.99.0.254 10.99.0.1

# Docker starts later, drops forwarded packets and masquerades its bridge.
on c2 nft flush ruleset
on h1 iptables-nft -A FORWARD -o docker0 -j ACCEPT
on h1 nft 'table ip nat { chain POSTROUTING { type nat hook postrouting priority srcnat; ip saddr 10.1.1.0/24 masquerade; }; }'
heals 'iptables-nft -P FORWARD DROP'
heals 'iptables-nft -D FORWARD 2; iptables-nft -D FORWARD 2'
await arrives c1 c2 10.1.2.2 10.1.1.2
await prints '-A FORWARD -s 10.1.0.0/16 .*-j ACCEPT' on h1 iptables-nft -S

# A restart writes no rule again.
on h1 nft --handle --stateless list ruleset >rules
stop 1; start 1 -ip-masq -ip-masq-except=192.0.2.0/24 -ip-blackhole-route
on h1 nft --handle --stateless list ruleset | diff rules -
stop 2; start 2
not prints flannel on h2 nft list ruleset

prints 'still running.*exit status 1' on h1 flanneld cleanup
stop 1
on h1 flanneld cleanup -f h1/subnet.env
not prints 'flannel|proto 141' on h1 sh -c 'nft list ruleset; ip link; ip route; ip -6 route'
not test -e h1/subnet.env
prints docker0 on h1 iptables-nft -S
