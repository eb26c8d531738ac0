#cloud-config
hostname: {{.Name}}
coreos:
  etcd2:
    discovery: {{.Discovery}}
    initial-advertise-peer-urls: {{.Scheme}}://{{.IP}}:2380
    advertise-client-urls: {{.Scheme}}://{{.IP}}:2379
    listen-peer-urls: {{.Scheme}}://{{.IP}}:2380
    listen-client-urls: {{.Scheme}}://0.0.0.0:2379,{{.Scheme}}://0.0.0.0:4001
  fleet:
    public-ip: {{.IP}}
  flannel:
    interface: {{.IP}}
  update:
    reboot-strategy: etcd-lock
  units:
    - name: etcd2.service
      command: start
    - name: flanneld.service
      drop-ins:
        - name: 50-network-config.conf
          content: |
            [Service]
            ExecStartPre=/usr/bin/etcdctl set /coreos.com/network/config \
               '{ "Network": "10.1.0.0/16" }'
      command: start
    - name: fleet.service
      command: start
    - name: locksmithd.service
      command: start
write_files:
{{- range $path, $content := .Files}}
  - {path: {{$path}}, owner: "root:etcd", permissions: "0640", content: {{printf "%q" $content}}}
{{- end}}
