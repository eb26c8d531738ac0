# The network gets another range while the daemons are stopped.
hosts 1 2
backend '"Type": "vxlan"'
start 1; start 2
await connected
stop 1; stop 2
put config '{"Network": "10.2.0.0/16", "Backend": {"Type": "vxlan"}}'
start 1; start 2
peer=$(sed -n 's|^FLANNEL_SUBNET=\(.*\)\.1/24|\1.0|p' h2/subnet.env)
await ping h1 "$peer"
not prints ' (10\.1\.|fd00:1:)' on h1 sh -c 'echo; ip -brief addr show flannel.1; ip route show dev flannel.1; ip -6 route show dev flannel.1'

echo "the status says why there is no config"
stop 1
FLANNELD_ETCD_ENDPOINTS=http://10.99.0.254:1 launch 1
await prints 'Error: .*connection refused' on h1 flanneld status
