name: strake
version: ${VERSION}
arch: ${ARCH}
section: admin
maintainer: The Strake maintainers
homepage: https://github.com/strakeproject/strake
license: Apache-2.0
description: |
  cluster stack for a few machines with systemd
  etcd (v2 API), fleet, flannel, locksmith and coreos-cloudinit.
  Installing the package starts no service.
depends: [systemd, dbus]
recommends: [btrfs-progs, nftables, restic]
suggests: [systemd-resolved, podman]
conflicts: [etcd, etcd-server, etcd-client, flannel]
contents:
  - {src: "${TREE}/usr/", dst: /usr, expand: true}
  - {src: ../../../schedule/node/install/needrestart.conf, dst: /etc/needrestart/conf.d/strake-package.conf, packager: deb}
scripts:
  postinstall: postinstall
  preremove: preremove
  postremove: postremove
