name: shop

services:
  web:
    build: ./app
    restart: always
    ports: ["127.0.0.1:8000:8000"]
    secrets: [db-password]
    depends_on:
      db: {condition: service_healthy}
      migrate: {condition: service_completed_successfully}

  migrate:
    build: ./app
    command: [python, migrate.py]
    secrets: [db-password]
    depends_on:
      db: {condition: service_healthy}

  db:
    image: postgres:17
    restart: always
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    secrets: [db-password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      # Over TCP, because the socket already answers while the first start creates the database.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=shop]
      interval: 5s
      start_period: 2m

volumes:
  data:

secrets:
  db-password:
    file: ./db-password.txt
