
#cloud-config
hostname: a
