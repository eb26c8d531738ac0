# Prints medians. It checks no limits, because they depend on the machine.
median() { sort -n "$1" | awk '{all[NR] = $1} END {print all[int((NR + 1) / 2)]}'; }
row() { printf '%-48s %8s %s\n' "$1" "$(median $2)" "$3"; }
reset() { for n; do stop $n; on h$n flanneld cleanup; done; }
hosts 1 2

by_hand() {
	on h$1 ip -batch - <<-END
		link add manual address 02:00:00:00:00:0$1 up type vxlan id 1 local 10.99.0.$1 dev eth0 dstport 8472 nolearning
		addr add 10.1.$1.0/32 dev manual
		neigh add 10.1.$2.0 lladdr 02:00:00:00:00:0$2 dev manual
		route add 10.1.$2.0/24 via 10.1.$2.0 dev manual onlink
	END
	on h$1 bridge fdb add 02:00:00:00:00:0$2 dev manual dst 10.99.0.$2
}
for round in {1..7}; do
	by_hand 1 2; by_hand 2 1
	stream 10.1.2.2 -t 2 >>manual
	on h1 ip link del manual; on h2 ip link del manual
	for type in vxlan host-gw udp; do
		backend '"Type": "'$type'"'
		start 1; start 2
		await connected
		stream 10.1.2.2 -t 2 >>$type
		reset 1 2
	done
done
row 'container to container, vxlan made by hand' manual Mbit/s
for type in vxlan host-gw udp; do row "container to container, $type" $type Mbit/s; done

put config '{"Network": "10.0.0.0/11", "Backend": {"Type": "vxlan"}}'
start 1
for round in {1..7}; do
	etcdctl rm $keys/subnets/10.1.2.0-24 >/dev/null
	begin=$(now)
	launch 2
	until ping c1 10.1.2.2 -W 0.002; do :; done
	echo $((($(now) - begin) / 1000)) >>first
	reset 2
done
row 'start of a new host until the first ping' first ms

# request METHOD N writes or deletes the lease of host N, without starting a process.
request() {
	local a=$(($2 / 256 + 2)) b=$(($2 % 256)) body text
	printf -v body 'value={"PublicIP":"10.98.%d.%d","BackendType":"vxlan","BackendData":{"VtepMAC":"02:00:00:00:%02x:%02x"}}' $a $b $a $b
	exec 3<>/dev/tcp/127.0.0.1/2379
	printf '%s\r\n' "$1 /v2/keys$keys/subnets/10.$a.$b.0-24?$body HTTP/1.0" '' >&3
	read -r text <&3
}
reset 1
for i in {1..3000}; do request PUT $i; done
for round in {1..7}; do
	begin=$(now)
	start 1
	echo $((($(now) - begin) / 1000)) >>all
	prints '^3001$' on h1 sh -c 'ip route show proto 141 | wc -l'
	reset 1
done
row 'start until the routes of 3,000 leases exist' all ms

start 1
exec 4< <(on h1 ip -4 monitor route)
for round in {1..15}; do
	for method in PUT DELETE; do
		sleep 0.7
		begin=${EPOCHREALTIME/./}
		request $method 4000
		read -r route <&4
		echo $((${EPOCHREALTIME/./} - begin)) >>$method
	done
done
row 'one more lease: request to etcd until route' PUT µs
row 'one lease less' DELETE µs
