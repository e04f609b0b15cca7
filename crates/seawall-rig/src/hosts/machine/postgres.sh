#!/bin/sh
# Leaves a machine as `apt-get install postgresql patroni pgbackrest` does on Debian, with the package's own server
# running on port 5432. The programs are already in /usr.
set -eu
install -d /etc/patroni /etc/postgresql-common
install -d -o postgres -g postgres /etc/postgresql /var/lib/postgresql
install -d -o postgres -g postgres -m 750 /var/lib/pgbackrest /var/log/pgbackrest /var/spool/pgbackrest
printf '[global]\nrepo1-path=/var/lib/pgbackrest\n' | install -o postgres -g postgres -m 640 /dev/stdin /etc/pgbackrest.conf
for server in /usr/lib/postgresql/*/bin/postgres; do version=$(echo "$server" | cut -d / -f 5); done
pg_createcluster --locale C.UTF-8 "$version" main -- --no-sync
systemctl enable patroni
systemctl enable --now postgresql
