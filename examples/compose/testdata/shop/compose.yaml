services:
  web:
    image: nginx
    network_mode: host
