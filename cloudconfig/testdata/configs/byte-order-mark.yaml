#cloud-config
hostname: a
