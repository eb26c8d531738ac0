# What the cluster adds. Docker reads this file, too, and ignores x-fleet.
services:
  web:
    x-fleet:
      Host: shop.example.com:8000 # your name, and the port in the container
  db:
    x-fleet:
      Copies: 2 # two machines have the data
      Failover: 2min # the shop starts from the copy when its machine has been lost for this long
