#!/bin/sh
# Starts the server that Debian's PostgreSQL package creates on port 5432.
set -eu
for server in /usr/lib/postgresql/*/bin/postgres; do version=$(echo "$server" | cut -d / -f 5); done
pg_createcluster --locale C.UTF-8 "$version" main -- --no-sync
systemctl enable --now postgresql
