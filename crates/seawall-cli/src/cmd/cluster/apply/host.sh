# shellcheck shell=sh
# What `seawall cluster apply` does on a host, as root. Each connection sends these functions, followed by calls.
#
#   $STATE/revision         the last run that changed this host
#   $STATE/ROLE.files       DIGEST PATH of each file that was installed
#   $STATE/ROLE.unconfirmed exists from a change until the role is known to be healthy
#   $STATE/UNIT.pending     `reload` or `restart`, from before its files change until that is done
set -eu
umask 022
export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
cd /

STATE=/var/lib/seawall-apply
# Each is beside its destination, so that a rename installs it.
STAGE=/etc/.seawall-apply-${REVISION:=none}
STAGED_BINARY=/usr/local/bin/.seawall-apply-$REVISION
TEXT_BYTES_MAX=1048576
PATRONICTL_TIMEOUT=30
# Seawall's exit code.
BAD_CONFIGURATION=78
# A signal returns before the process has acted on it. Patroni takes one loop.
RELOAD_SECONDS=2

fail() {
    printf '%s\n' "$*" >&2
    exit 1
}

# OpenSSL uses the processor's SHA instructions. Debian 12's sha256sum does not, and takes five times as long.
digest() {
    { openssl dgst -sha256 -r <"$1" 2>/dev/null || sha256sum <"$1"; } | cut -d' ' -f1
}

value_of() {
    cat "$STATE/$1" 2>/dev/null || echo none
}

# save NAME: replaces a file of the state with standard input.
save() {
    cat >"$STATE/.new"
    sync "$STATE/.new"
    mv "$STATE/.new" "$STATE/$1"
    sync $STATE
}

# The binary that the host has when this run is complete.
new_seawall() {
    if [ -x "$STAGED_BINARY" ]; then "$STAGED_BINARY" "$@"; else seawall "$@"; fi
}

# Survey: these change nothing.

describe_host() {
    [ -d /run/systemd/system ] || fail "systemd is not running"
    echo "revision $(value_of revision)"
}

describe_binary() {
    if binary=$(command -v seawall); then
        echo "binary $(digest "$binary") $(seawall --version | cut -d' ' -f2)"
    fi
}

# describe_role ROLE WANTED_PATH...
describe_role() {
    role=$1
    shift
    [ ! -e "$STATE/$role.unconfirmed" ] || echo "unconfirmed $role"
    if [ -e "$STATE/$role.files" ]; then
        while read -r sum path; do
            echo "recorded $role $sum $path"
            case " $* " in
            *" $path "*) ;;
            *) set -- "$@" "$path" ;;
            esac
        done <"$STATE/$role.files"
    fi
    describe_files "$@"
}

# One process hashes all files that exist: on a busy host, one for each takes seconds.
describe_files() {
    for path; do
        shift
        [ -f "$path" ] || continue
        set -- "$@" "$path"
        case $path in
        *.toml | *.yml | /etc/systemd/*) echo "text $path $(head -c $TEXT_BYTES_MAX "$path" | base64 -w0)" ;;
        esac
    done
    [ $# != 0 ] || return 0
    sums=$(sha256sum "$@")
    echo "$sums" | while read -r sum path; do echo "file $path $sum"; done
}

describe_unit() {
    echo "pending $1 $(value_of "$1.pending")"
    if systemctl --quiet is-enabled "$1" 2>/dev/null; then echo "enabled $1"; fi
    systemctl --quiet is-active "$1" || return 0
    echo "active $1"
    program=$(readlink "/proc/$(systemctl show --value --property=MainPID "$1")/exe" || true)
    [ "$program" = "$(readlink -f "$(command -v seawall)")" ] || echo "other-binary $1"
}

describe_server() {
    if [ -e "$1/postmaster.pid" ] && [ ! -e "$1/standby.signal" ]; then echo "primary $1"; fi
    # It has data, has never been started, and is no copy of a running server.
    if [ -e "$1/global/pg_control" ] && [ ! -e "$1/postmaster.opts" ] && [ ! -e "$1/backup_label" ]; then
        echo "restored $1"
    fi
}

# Preparation: the running services are not affected.

# lock EXPECTED_REVISION
lock() {
    install -d -m 700 $STATE
    exec 9>$STATE/lock
    flock --wait 120 9 || fail "an earlier run of seawall cluster apply is still working here"
    [ "$(value_of revision)" = "$1" ] || fail "another run of seawall cluster apply has changed this host meanwhile"
}

claim() {
    lock "$1"
    echo "$REVISION" | save revision
    rm -rf /etc/.seawall-apply-* /usr/local/bin/.seawall-apply-*
    install -d -m 700 "$STAGE"
    mkdir -p /usr/local/bin
}

clean_up() {
    rm -rf "$STAGE" "$STAGED_BINARY"
}

accept_binary() {
    [ "$(digest "$STAGED_BINARY")" = "$1" ] || fail "the binary changed while it was copied"
    chmod 755 "$STAGED_BINARY"
    sync "$STAGED_BINARY"
    "$STAGED_BINARY" --version || fail "the binary does not run on $(uname -sm); pass --binary or --keep-binary"
}

check_binary() {
    new_seawall cluster apply --help >/dev/null 2>&1 ||
        fail "the binary is missing or too old; run seawall cluster apply with a release that has that command"
}

require_program() {
    command -v "$1" >/dev/null || fail "$1 is missing; on Debian, run: apt-get install $2"
}

create_user() {
    getent group seawall >/dev/null || groupadd --system seawall
    getent passwd seawall >/dev/null ||
        useradd --system --gid seawall --home-dir /var/lib/seawall --shell /usr/sbin/nologin seawall
}

# share_directory USER DIR: hands a new or unused directory to USER. Others pass through it to their own part.
share_directory() {
    mkdir -p "$2"
    if [ "$(stat -Lc %u "$2")" = 0 ] && [ -z "$(find "$2/" -mindepth 1 -maxdepth 1 ! -name postgres ! -name lost+found)" ]; then
        chown "$1:" "$2"
        chmod 711 "$2"
    fi
    runuser -u "$1" -- test -w "$2" ||
        fail "the user $1 cannot write to $2; give it access, and the same numeric id on all hosts"
}

as_seawall() {
    runuser -u seawall -- "$@"
}

# require_marker FILE WRITER
require_marker() {
    as_seawall test -e "$1" || fail "${1%/*} is not the same directory as on $2; mount it on all hosts"
}

share_repository() {
    mkdir -p "$1"
    runuser -u postgres -- test -x "$1" || chmod o+x "$1"
    [ ! -L "$1/postgres" ] || return 0
    share_directory postgres "$1/postgres"
}

# Debian's package creates a server on the port that Patroni needs. It is stopped only if it was never used.
free_port() {
    command -v pg_lsclusters >/dev/null || return 0
    pg_lsclusters --no-header | while read -r version name port status _; do
        [ "$port" = "$1" ] || continue
        if [ "${status%%,*}" = online ]; then
            # 16384 is the first id of an object that a user creates.
            objects=$(runuser -u postgres -- psql -XAt --cluster "$version/$name" -c 'SELECT count(*) FROM
                (SELECT oid FROM pg_database UNION SELECT oid FROM pg_class UNION SELECT oid FROM pg_roles) o WHERE oid >= 16384')
            [ "$objects" = 0 ] || fail "PostgreSQL $version/$name has data and uses port $1, which Patroni needs; move or stop it"
            pg_ctlcluster "$version" "$name" stop
        fi
        echo manual >"/etc/postgresql/$version/$name/start.conf"
        sync "/etc/postgresql/$version/$name/start.conf"
    done
}

# stage PATH OWNER MODE BASE64
stage() {
    [ -d "$STAGE${1%/*}" ] || mkdir -p "$STAGE${1%/*}"
    printf %s "$4" | base64 -d >"$STAGE$1"
    chown "$2:" "$STAGE$1"
    chmod "$3" "$STAGE$1"
    # The host may lose power before its turn, and would then install an empty file.
    sync "$STAGE$1"
}

# check_config PATH [SYSTEM]
check_config() {
    file=$1
    shift
    new_seawall config check --config "$STAGE$file" "$@" >/dev/null
}

# Installation.

# begin ROLE DIR OWNER RECORD. Until `commit`, a file may have its old or its new contents.
begin() {
    : >"$STATE/$1.unconfirmed"
    extend_record "$1" "$4"
    install -d -m 700 -o "$3" -g "$(id -g "$3")" "$2"
    [ ! -x "$STAGED_BINARY" ] || mv -T "$STAGED_BINARY" /usr/local/bin/seawall
    sync /usr/local/bin
    # systemd would create it at the first start, but a restore comes before that.
    data=/var/lib/${2##*/}
    [ "$3" != seawall ] || [ -e "$data" ] || install -d -m 700 -o seawall -g seawall "$data"
}

extend_record() {
    { cat "$STATE/$1.files" 2>/dev/null || true; printf %s "$2"; } | sort -u | save "$1.files"
}

set_pending() {
    echo "$2" | save "$1.pending"
}

install_file() {
    [ -d "${1%/*}" ] || mkdir -p "${1%/*}"
    cp -p "$STAGE$1" "$STAGE/next"
    sync "$STAGE/next"
    mv -TZ "$STAGE/next" "$1"
    sync "${1%/*}"
}

delete_file() {
    stop_if_unit "$1"
    rm -f "$1"
    [ ! -d "${1%/*}" ] || sync "${1%/*}"
}

stop_if_unit() {
    case $1 in
    *.service) [ ! -e "$1" ] || systemctl --quiet disable --now "${1##*/}" ;;
    esac
}

commit() {
    printf %s "$2" | save "$1.files"
}

# act UNIT enable|reload|restart|start
act() {
    [ "$(systemctl show --value --property=NeedDaemonReload "$1")" = no ] || systemctl daemon-reload
    if ! systemctl --quiet is-enabled "$1"; then
        systemctl --quiet enable "$1"
        sync /etc/systemd/system /etc/systemd/system/*.wants
    fi
    case $2 in
    reload)
        hang_up "$1"
        sleep $RELOAD_SECONDS
        ;;
    restart | start)
        systemctl reset-failed "$1" 2>/dev/null || true
        systemctl restart "$1" || require_active "$1"
        ;;
    esac
    rm -f "$STATE/$1.pending"
}

hang_up() {
    systemctl kill --kill-who=main --signal=HUP "$1"
}

require_active() {
    systemctl --quiet is-active "$1" ||
        fail "$1 is not running: $(journalctl --unit="$1" --lines=10 --output=cat --no-pager)"
}

confirm() {
    rm -f "$STATE/$1.unconfirmed"
}

# ask installed|staged PATH ARGUMENT...
ask() {
    file=$2 staged=$STAGE$2 status=0
    if [ "$1" = staged ] && [ -e "$staged" ]; then file=$staged; fi
    shift 2
    new_seawall doctor --config "$file" "$@" >&2 || status=$?
    # This run may be the repair of a file that was broken on the host.
    if [ $status != $BAD_CONFIGURATION ] || [ ! -e "$staged" ]; then return $status; fi
    new_seawall doctor --config "$staged" "$@" >&2
}

patroni_control() {
    runuser -u postgres -- timeout --verbose $PATRONICTL_TIMEOUT patronictl --config-file "$@"
}

backup() {
    runuser -u postgres -- seawall backup --only postgres --config "$@"
}

# Removal.

# Patroni goes first, while its relay still lets it give up its keys.
stop_all() {
    for path in /etc/systemd/system/multi-user.target.wants/patroni*.service; do
        [ ! -e $STATE/database.files ] || stop_if_unit "$path"
    done
    recorded_files | while read -r path; do stop_if_unit "$path"; done
    # Applications outlive the unit.
    if [ -d /var/lib/seawall/operator/processes/logs ]; then seawall apps stop --data /var/lib/seawall >&2; fi
}

recorded_files() {
    cat $STATE/*.files 2>/dev/null | cut -d' ' -f2
}

# The data is renamed, so that the host starts empty if it is added again.
retire() {
    stop_all
    recorded_files | while read -r path; do
        [ -e "$path" ] || continue
        case $path in
        /etc/patroni/*.yml) set_aside "$(sed -n 's/^  data_dir: //p' "$path")" ;;
        /etc/seawall/seawall.toml) set_aside /var/lib/seawall ;;
        /etc/seawall-global/seawall.toml) set_aside /var/lib/seawall-global ;;
        esac
        rm "$path"
    done
    systemctl daemon-reload
    # pgBackRest's configuration has the repository's credentials.
    rm -rf /var/lib/pgbackrest/seawall*/pgbackrest.conf /etc/.seawall-apply-* $STATE
    # After a power cut, the host must not start its units again.
    sync --file-system /etc /var/lib
}

set_aside() {
    [ -d "$1" ] || return 0
    # A mount point cannot be renamed.
    if mv -T "$1" "$1.removed-$REVISION"; then echo "data $1.removed-$REVISION"; else echo "data $1"; fi
}
