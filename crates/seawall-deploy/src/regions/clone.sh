# shellcheck shell=sh
# Copies a server from the one that it will follow; Patroni runs it. Patroni's own method gives up after 5 s and then
# exits, so a standby cluster could not start before its home.
bin_dir="{bin_dir}"
for argument; do
  case $argument in
    --connstring=*) source=${argument#*=} ;;
    --datadir=*) data=${argument#*=} ;;
  esac
done
wait_for_source() {
  attempts=300
  until error=$("$bin_dir/psql" --no-psqlrc --no-password --dbname="$source replication=true" --command=IDENTIFY_SYSTEM 2>&1); do
    attempts=$((attempts - 1))
    [ $((attempts % 10)) != 9 ] || echo "waiting for the server to copy: $error" >&2
    [ $attempts != 0 ] || exit 1
    sleep 2
  done
}
# A copy fails if its source is promoted or restarted meanwhile. pg_basebackup then empties the directory.
# With a slot, it would confirm commits while there is no synchronous standby.
for _ in 1 2 3 4 5; do
  wait_for_source
  "$bin_dir/pg_basebackup" --no-password --dbname="$source" --pgdata="$data" --wal-method=stream --checkpoint=fast --no-slot && exit 0
  sleep 2
done
exit 1
