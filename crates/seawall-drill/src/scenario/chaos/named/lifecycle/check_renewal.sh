#!/bin/sh
# Succeeds if each certificate in the cluster's directory has expired, and each host nevertheless presents valid ones.
# Arguments: DIRECTORY HOST...
set -eu
dir=$1
shift

handshake() {
    echo "$1"
    timeout 20 openssl s_client -brief -CAfile "$dir/ca.pem" -verify_return_error -connect "$@" </dev/null
}

for host; do
    for file in "$host/node.pem" "$host/balancer.pem" "patroni/$host/server.pem"; do
        if ! openssl x509 -in "$dir/$file" -noout -checkend 0 | grep -q 'will expire'; then
            echo "$file has not expired" >&2
            exit 1
        fi
    done
    for port in 6380 7000 7010 7020 7030 7040 8008 8081 8443 8500; do handshake "$host:$port"; done
    handshake "$host:5432" -starttls postgres
done
