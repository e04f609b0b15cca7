#!/bin/sh
# Installs a cluster as the manual of release 0.2.0 says, which had no `cluster apply`.
# Arguments: BINARY DIRECTORY HOST...
set -eu
binary=$1 dir=$2
shift 2

for host; do
    ssh "$host" 'useradd --system --user-group seawall && install -d -m 700 /etc/seawall'
    scp "$binary" "$host:/usr/local/bin/seawall"
    scp "$dir/$host"/* "$host:/etc/seawall/"
    [ ! -d "$dir/patroni" ] || scp "$dir/patroni/$host"/* "$host:/etc/patroni/"
    ssh "$host" sh -eu <<'END'
chown -R seawall: /etc/seawall
install -d -o seawall -g seawall -m 711 /srv/shared/backups /srv/shared/files
if [ -d /etc/patroni ]; then
    for version in $(ls /etc/postgresql); do pg_dropcluster --stop "$version" main; done
    chown -R postgres: /etc/patroni
    install -d -o postgres -g postgres -m 700 /srv/shared/backups/postgres
fi
mkdir /etc/systemd/system/seawall.service.d
printf '[Service]\nReadWritePaths=/srv/shared\n' >/etc/systemd/system/seawall.service.d/override.conf
cp /etc/seawall/seawall.service /etc/systemd/system/
END
done
for host; do ssh "$host" 'systemctl enable --now seawall && { [ ! -d /etc/patroni ] || systemctl enable --now patroni; }'; done
"$binary" status --config "$dir/$1/seawall.toml" --wait 5m
[ -d "$dir/patroni" ] || exit 0

# The drill's timeout ends this wait.
for host; do
    until ssh "$host" pg_isready; do sleep 1; done
done
primary=$(ssh "$1" patronictl -c /etc/patroni/config.yml list --format tsv | awk '$4 == "Leader" { print $2 }')
for host in "$primary" "$@"; do
    ssh "$host" 'cd / && runuser -u postgres -- seawall backup setup --config /etc/patroni/backup.toml'
done
