services:
  db:
    image: postgres
  web:
    image: nginx
