## The settings of strake on this machine, with their defaults.
## Check a change with "strake config", and apply it with "systemctl restart strake".
## A setting in this file wins over a cloud-config and over /etc/coreos/update.conf.

machine:
  ## Labels by which units select machines, such as {disk: ssd}.
  metadata: {}
  ## Time without a heartbeat after which the units of this machine move to others. For a far or unsteady
  ## network, use "strake timing". It changes ttl, dead-after and election-timeout where they are not set.
  ttl: 10s
  # Shorter time for a machine that no other machine reaches. 0s means 35 % of the timing, unless you have raised the ttl.
  dead-after: 0s
  ## Ports for units with Ports=dynamic:N.
  port-range: 20000-20999
  ## Restart services that fail or stay unhealthy, and then try another machine.
  heal: true
  ## Time between two copies of a volume with Copies=, while it changes. From 1s to 30s.
  copy-interval: 30s

store:
  ## Number of machines that hold the store: 1, 3, 5 or 7. Only "strake up" reads it.
  members: 3
  ## Time after which this machine replaces a member that is down.
  replace-after: 5m
  ## Time without a heartbeat of the leader before an election. The other timeouts between
  ## the machines grow with it; machine.ttl must be 8 times as long.
  election-timeout: 1.25s
  ## Local users who may use the etcd API at 127.0.0.1:2379. Each of them controls the cluster.
  users: [root]

network:
  ## Give this machine a subnet for containers, and connect it with the other machines.
  enabled: true
  ## The first machine writes the next two settings to /coreos.com/network/config.
  range: 10.244.0.0/16
  ## wireguard, or without encryption: vxlan or host-gw.
  backend: wireguard

dns:
  ## Answer queries for the names of units.
  enabled: true
  domain: strake.internal
  listen: 127.0.0.153:53
  ## Make systemd-resolved send the queries for the domain to this server.
  resolved: true

api:
  ## Serve port 49153 at all addresses. With false, only at this machine's address in the cluster, and 127.0.0.1.
  listen-all: true

page:
  ## Networks whose browsers may look at the page without a login.
  readers: [127.0.0.0/8]
  ## Your own certificate with its chain, and its key unless that is in the same file.
  certificate: ""
  key: ""

reboot:
  ## Drain and reboot this machine after an update, in turn with the others.
  enabled: true
  ## Times for reboots, such as "Mon-Fri 02:00/1h; Sat 22:00/6h". "" means any time.
  windows: 03:00/2h
  ## Each group of machines has its own reboot slots.
  group: ""
  ## Shell command that must succeed after a reboot, before the next machine reboots.
  health-command: ""
  ## Time after the boot in which all that worked before must work again. Otherwise all reboots halt.
  health-timeout: 10m
  ## Shell command that succeeds if this machine needs a reboot. apt, dnf and zypper count without it.
  need-reboot-command: ""

alert:
  ## "strake alerts" sets the receiver of the whole cluster. A receiver that you add here replaces it.
  ## Webhook that gets JSON when a problem begins and when it ends. Try it with "strake test-alert".
  url: ""
  ## Shell command for the same. It gets $STRAKE_ALERT_TEXT, and the JSON as its input.
  command: ""
  ## Time for which a problem must last, or be gone, before the call.
  after: 2m

## Log debug messages.
debug: false
