# 300 restarts and crashes in random order, some during the start, end in the same tables.
hosts 1 2 3
backend '"Type": "vxlan"'
tables() {
	for n in 1 2 3; do
		on h$n sh -c '{ ip route; ip -6 route show proto 141; ip neigh show nud permanent; bridge fdb show dev flannel.1; } | sort; nft list ruleset'
	done
	etcdctl ls --sort $keys/subnets
}
settle() { for n in 1 2 3; do patience=60 await prints 'lease held: .*, 2 peers' on h$n flanneld status; done; }
for n in 1 2 3; do start $n -ip-masq; done
settle
tables >before
for i in {1..300}; do
	n=$((RANDOM % 3 + 1))
	if [ -e h$n/subnet.env ] && ((RANDOM % 2)); then stop $n; else crash $n; fi
	if ((RANDOM % 10 == 0)); then on h$n flanneld cleanup; fi
	if ((RANDOM % 3)); then start $n -ip-masq; else launch $n -ip-masq; fi
done
settle
tables | diff before -
await connected
