#!/bin/bash
# Starts PostgreSQL as the user postgres. In an empty PGDATA, it first creates the database POSTGRES_DB for POSTGRES_USER
# with POSTGRES_PASSWORD or POSTGRES_PASSWORD_FILE, and runs the files in /docker-entrypoint-initdb.d. Meanwhile the
# server listens only on its socket. A start after an interrupted first start skips these files.
set -euo pipefail
case $1 in -*) set -- postgres "$@" ;; esac
[ "$1" = postgres ] || exec "$@"

if [ -n "${POSTGRES_PASSWORD_FILE-}" ]; then
	POSTGRES_PASSWORD=$(<"$POSTGRES_PASSWORD_FILE")
	export POSTGRES_PASSWORD
	unset POSTGRES_PASSWORD_FILE
fi
export POSTGRES_USER=${POSTGRES_USER:-postgres}
export POSTGRES_DB=${POSTGRES_DB:-$POSTGRES_USER}

mkdir -p "$PGDATA"
chmod 700 "$PGDATA" || true # another user may own it
if [ "$(id -u)" = 0 ]; then
	chown -R postgres "$PGDATA" /run/postgresql
	exec setpriv --reuid postgres --regid postgres --init-groups "$0" "$@"
fi
if [ -s "$PGDATA/PG_VERSION" ]; then
	echo "$PGDATA has a database: skipping the initialization"
	exec "$@"
fi

method=${POSTGRES_HOST_AUTH_METHOD:-scram-sha-256}
if [ -z "${POSTGRES_PASSWORD-}" ] && [ "$method" != trust ]; then
	echo "a new database needs POSTGRES_PASSWORD" >&2
	exit 1
fi
initdb --username="$POSTGRES_USER" --auth=trust --pwfile=<(echo "${POSTGRES_PASSWORD:-unused}")
echo "host all all all $method" >>"$PGDATA/pg_hba.conf"
printf '%s\n' "listen_addresses = '*'" "jit = off" >>"$PGDATA/postgresql.conf" # the image has no LLVM

sql() { psql --no-psqlrc -v ON_ERROR_STOP=1 --username "$POSTGRES_USER" --dbname "$POSTGRES_DB" "$@"; }

PGUSER=$POSTGRES_USER pg_ctl --wait --options "-c listen_addresses=''" start
[ "$POSTGRES_DB" = postgres ] || createdb --username "$POSTGRES_USER" "$POSTGRES_DB"
for file in /docker-entrypoint-initdb.d/*; do
	case $file in
	*.sh) if [ -x "$file" ]; then "$file"; else . "$file"; fi ;;
	*.sql) sql --file "$file" ;;
	*.sql.gz) gunzip -c "$file" | sql ;;
	esac
done
pg_ctl --wait --mode fast stop
echo "the initialization is complete"
exec "$@"
