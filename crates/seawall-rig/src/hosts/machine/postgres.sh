#!/bin/sh
# Leaves a machine as `apt-get install postgresql patroni pgbackrest` does on Debian, but without the package's
# own server. The programs are already in /usr.
set -eu
install -d /etc/patroni /etc/postgresql-common
install -d -o postgres -g postgres /etc/postgresql /var/lib/postgresql
install -d -o postgres -g postgres -m 750 /var/lib/pgbackrest /var/log/pgbackrest /var/spool/pgbackrest
printf '[global]\nrepo1-path=/var/lib/pgbackrest\n' | install -o postgres -g postgres -m 640 /dev/stdin /etc/pgbackrest.conf
systemctl enable patroni
