# shellcheck shell=sh
# Runs PostgreSQL's archive_command. Arguments: pgbackrest --config=FILE --stanza=NAME archive-push PATH
#
# A primary archives its remaining WAL before it stops, and Patroni does so before a crash recovery or a rewind.
# pgBackRest waits for minutes if the repository is away. Giving up leaves a gap in the archive, so this does it only
# if the other members cannot take writes.
config=${2#*=} path=$5
# In seconds.
CHECK_INTERVAL=1
PROBE_TIMEOUT=5
PATRONICTL_TIMEOUT=10
SKIP_FOR=10
failed_at=$config.abandoned

is_awaited() {
  case $path in
    # Only Patroni passes an absolute path.
    /*) true ;;
    *) grep -qs '^stopping' postmaster.pid ;;
  esac
}

others_take_writes() {
  patroni_config=$(grep -lsF "$config" "${0%/*}"/*.yml)
  timeout --foreground $PATRONICTL_TIMEOUT patronictl -c "$patroni_config" list --format tsv |
    awk -F '\t' '$5 ~ /^(running|streaming)/ { up++; leads += ($4 == "Leader") } END { exit !(leads && up >= 2) }'
}

IFS=. read -r uptime _ </proc/uptime
if [ -s "$failed_at" ] && read -r last <"$failed_at" && [ "$last" -le "$uptime" ] && [ $((uptime - last)) -lt $SKIP_FOR ] && is_awaited; then
  exit 1
fi

while sleep $CHECK_INTERVAL && [ -d /proc/$$ ]; do
  is_awaited || continue
  # The first timeline has no history file, so this tells a slow transfer from an outage.
  timeout --foreground --signal=KILL $PROBE_TIMEOUT "$1" "$2" "$3" archive-get 00000001.history "$config.probe"
  status=$?
  if { [ $status = 124 ] || [ $status = 137 ]; } && ! others_take_writes && [ -d /proc/$$ ]; then
    echo "the WAL archive does not respond; continuing without archiving $path" >&2
    cut -d. -f1 /proc/uptime >"$failed_at"
    # After a signal, a stopping server does not try again.
    kill -KILL $$
    break
  fi
done &
exec "$@"
