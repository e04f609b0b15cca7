# enter.sh ROOT COMMAND…: runs a command with a host's own /etc, /var and /usr/local/bin. The caller has created a
# mount namespace for it.
set -eu
root=$1
shift
mount --no-mtab --bind /etc/hosts "$root/etc/hosts"
mount --no-mtab --bind "$root/bin" /usr/local/bin
mount --no-mtab --bind "$root/var" /var
mount --no-mtab --rbind "$root/etc" /etc
exec "$@"
