#!/bin/sh
# Presents a secret to the host TARGET, and prints "accepted" or "refused". Any other output means that it could not tell.
# The secret is that of the host OWNER in COPY, a copy of the cluster's directory. CA_FILE is the current one.
# Arguments: SECRET COPY OWNER TARGET CA_FILE SEAWALL
set -u
secret=$1 copy=$2 owner=$3 target=$4 ca_file=$5 seawall=$6

# Reads a client's output. Takes a pattern for each verdict; the first is tried first.
judge() {
    output=$(cat)
    if echo "$output" | grep -qE "$1"; then
        echo accepted
    elif echo "$output" | grep -qE "$2"; then
        echo refused
    else
        echo "$output" | tail -n 2
    fi
}

# Takes a section of Patroni's configuration and a key in it.
patroni_value() {
    sed -n "/^ *$1:/,\$s/^ *$2: //p" "$copy/patroni/$owner/config.yml" | head -n 1 | tr -d '"'
}

# Takes a line of curl's configuration, and its arguments. Prints the status.
http() {
    credentials=$1
    shift
    echo "$credentials" | curl --disable --config - --silent --show-error --noproxy '*' --max-time 20 --cacert "$ca_file" \
        --output /dev/null --write-out '%{http_code}' "$@" 2>&1
}

registry() {
    http "oauth2-bearer = $1" "https://$target:8500$2" | judge '^200$' '^40[13]$'
}

postgres() {
    PGPASSWORD=$2 psql --no-psqlrc --no-password --command '\echo logged in' \
        "host=$target port=5432 user=$1 $3 sslmode=verify-full sslrootcert='$ca_file' connect_timeout=20" 2>&1 |
        judge '^logged in' 'password authentication failed|no pg_hba.conf entry|not permitted to log in'
}

# Takes a port and OpenSSL's arguments. In TLS 1.3, tickets and the verdict on a client's certificate follow the handshake.
tls() {
    port=$1
    shift
    printf 'GET /-/ready HTTP/1.1\r\nhost: %s\r\nconnection: close\r\n\r\n' "$target" |
        timeout 20 openssl s_client -connect "$target:$port" -CAfile "$ca_file" -ign_eof "$@" 2>&1
}

# The command waits for the outcome that it is given.
raft_key_is() {
    printf '[{"RaftKey":{"address":"%s:8300","key":"%s","accepted":%s}}]' \
        "$target" "$(head -n 1 "$copy/$owner/raft.key")" "$1" | timeout 5 "$seawall" cluster rotate-step >&2
}

case $secret in
host-token) registry "$(cat "$copy/$owner/host.token")" /v1/catalog/services ;;
patroni-token) registry "$(patroni_value consul token)" /v1/kv/patroni/seawall/config ;;
patroni-password)
    # Cancels a scheduled restart, of which there is none.
    http "user = $(cat "$copy/patroni.credentials")" --request DELETE "https://$target:8008/restart" | judge '^404$' '^401$'
    ;;
database-password) postgres seawall "$(head -n 1 "$copy/$owner/postgres.password")" dbname=seawall ;;
replication-password) postgres "$(patroni_value replication username)" "$(patroni_value replication password)" replication=true ;;
rewind-password) postgres "$(patroni_value rewind username)" "$(patroni_value rewind password)" dbname=postgres ;;
certificate)
    tls 8500 -quiet -cert "$copy/$owner/node.pem" -cert_chain "$copy/$owner/node.pem" |
        judge '^HTTP/1.1 ' 'alert (unknown ca|decrypt error|bad certificate)'
    ;;
session-ticket)
    [ -e "$copy/session" ] || tls 8443 -sess_out "$copy/session" >/dev/null
    tls 8443 -sess_in "$copy/session" | judge '^Reused, TLS' '^New, TLS'
    ;;
raft-key)
    if raft_key_is true; then echo accepted; elif raft_key_is false; then echo refused; fi
    ;;
esac
