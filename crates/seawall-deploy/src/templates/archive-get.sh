# shellcheck shell=sh
# PostgreSQL's restore_command. Arguments: CONFIG STANZA FILE DESTINATION
#
# A standby asks the archive several times before it follows a primary or becomes one, and pgBackRest waits for minutes
# if the repository is away. That must not hold up a failover, so such a repository is skipped for a while.
config=$1 stanza=$2 file=$3 destination=$4
# In seconds.
USUAL_TIMEOUT=2
PROBE_TIMEOUT=3
SLOW_TIMEOUT=120
SKIP_FOR=60
failed_at=$config.unreachable

# ends_within SECONDS FILE
ends_within() {
  timeout --foreground --kill-after=1 "$1" pgbackrest --config="$config" --stanza="$stanza" archive-get "$2" "$destination"
  status=$?
  [ $status != 124 ] && [ $status != 137 ]
}

# A timeline's history never changes, and PostgreSQL falls back to its own copy. Commits wait while a standby asks for it.
case $file in
  *.history) if [ -s "pg_wal/$file" ]; then exit 1; fi ;;
esac

IFS=. read -r uptime _ </proc/uptime
if [ -s "$failed_at" ] && read -r last <"$failed_at" && [ "$last" -le "$uptime" ] && [ $((uptime - last)) -lt $SKIP_FOR ]; then
  exit 1
fi

if ends_within $USUAL_TIMEOUT "$file"; then exit $status; fi
# The first timeline has no history file, so this tells a slow transfer from an outage.
if ends_within $PROBE_TIMEOUT 00000001.history && ends_within $SLOW_TIMEOUT "$file"; then exit $status; fi

echo "the WAL archive does not respond; skipping it for $SKIP_FOR s" >&2
cut -d. -f1 /proc/uptime >"$failed_at"
exit 1
