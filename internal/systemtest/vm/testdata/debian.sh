# Runs in the guest of TestDebianRunsTheShopWithItsLimits.
set -Eeux -o pipefail
trap 'strake status || true; journalctl -n 40 --no-pager; exit 1' ERR
export HOME=/root
cd

eventually() { for _ in $(seq 60); do "$@" && return; sleep 5; done; false; }
limit() { podman exec "shop-$1-1" cat "/sys/fs/cgroup/$2"; }
orders() { curl -fsSk -m 60 --resolve shop.example.com:443:127.0.0.1 "$@" https://shop.example.com/orders; }
has_order() { orders | grep 'rope for Ann'; }
says() { { strake status 2>&1 || true; } | grep "$1"; }

uname -r
ip link set eth0 up && ip address add 10.0.2.15/24 dev eth0 && ip route add default via 10.0.2.2
./strake up || eventually strake status # an emulated processor may miss its time limit
strake timing 1m
strake https --all-machines

head -c 16 /dev/urandom | base64 >shop/db-password.txt
# Each health check takes the emulated processor several seconds.
cat >shop/compose.override.yaml <<'END'
services:
  web: {x-fleet: {Host: "shop.example.com:8000"}}
  tool: {image: "python:3.13-slim", command: [sleep, infinity], restart: always, cpus: 0.5, pids_limit: 60}
  db: {mem_limit: 200m, healthcheck: {interval: 1m, start_interval: 1m, start_period: 20m}}
END
fleetctl apply shop | cat
eventually orders # Python starts slowly here
orders -d customer=Ann -d product=rope
has_order
[ "$(stat -fc %T /var/lib/containers/storage/volumes/shop_data/_data)" = btrfs ]
podman exec shop-db-1 cat /proc/self/attr/current | grep containers-default

# Only the limits of the file count.
[ "$(limit db memory.max) $(limit db pids.max)" = "$((200 << 20)) max" ]
[ "$(limit tool cpu.max) $(limit tool pids.max) $(limit tool memory.max)" = "50000 100000 60 max" ]

podman exec shop-tool-1 python -c '
import threading, time
try:
    for _ in range(100): threading.Thread(target=time.sleep, args=[60], daemon=True).start()
except RuntimeError: print("no further thread")' | grep 'no further thread'
podman exec shop-tool-1 timeout 20 sh -c 'while :; do :; done' || true
limit tool cpu.stat | grep '^nr_throttled [1-9]'

if podman exec shop-db-1 psql -U shop -c "select length(repeat('x', 900000000))"; then false; fi
eventually says '^Warning: shop-db.container has run out of memory'
eventually has_order
strake status || true
echo PASS
