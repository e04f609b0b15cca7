# shellcheck shell=bash
# What `cluster apply` does when something is wrong. It follows use.sh, and leaves four hosts.
apply() { seawall cluster apply --dir cluster --keep-binary "$@"; }
# refused TEXT COMMAND...
refused() {
    if "${@:2}" >refused.out 2>&1; then return 1; fi
    cat refused.out
    contains "$1" <refused.out
}
pids() { for number; do ssh "sw$number.example.org" systemctl show --value --property=MainPID seawall; done; }
settings() { { cat settings.good; printf '%s\n' "$@"; } >cluster/settings.toml; }
cp cluster/settings.toml settings.good
cp -a cluster stale
before=$(pids 1 2 3)
others=$(pids 2 3)

# New certificates and a new route need no restart.
seawall cluster renew --dir cluster
settings '[[balancer.route]]' 'host = "links.example.org"' 'path = "/v1/status/leader"' 'pool = "registry"'
apply
cp cluster/settings.toml settings.good
serial() { openssl x509 -noout -serial; }
serves() { [ "$(openssl s_client -connect "$1:$2" </dev/null 2>/dev/null | serial)" = "$(serial <"cluster/$1/$3")" ]; }
for host in sw{1,2,3}.example.org; do
    retry serves "$host" 8500 node.pem
    retry serves "$host" 8443 balancer.pem
done
curl --cacert cluster/ca.pem --silent --oauth2-bearer "$(cat cluster/admin.token)" \
    https://links.example.org:8443/v1/status/leader | contains :8300

refused 'another copy' seawall cluster apply --dir stale --keep-binary
ssh sw2.example.org "printf '[log]\nlevel = \"warn\"\n' >>/etc/seawall/seawall.toml"
refused 'seawall.toml was changed on the host' apply
ssh sw2.example.org "sed -i '/^.log.$/,\$d' /etc/seawall/seawall.toml"
refused 'does not run' seawall cluster apply --dir cluster --binary /usr/bin/false
settings '[[balancer.certificate]]' 'cert_file = "/absent.pem"'
refused /absent.pem apply
settings '[chat.files]' 'url = "/var/unshared"'
refused 'not the same directory' apply

# No host restarts while the quorum needs it.
settings '[log]' 'level = "warn"'
ssh sw3.example.org systemctl kill --signal=STOP seawall
refused 'cannot restart safely' apply --timeout 1s sw1.example.org
ssh sw3.example.org systemctl kill --signal=CONT seawall
[ "$(pids 1 2 3)" = "$before" ]

# A setting that breaks the first host reaches no other, however often it is applied. sshd has that port.
settings '[links]' 'listen = "0.0.0.0:22"'
refused 'sw1.example.org is not healthy' apply --timeout 1m
refused 'sw1.example.org is not healthy' apply --timeout 1s
settings
apply
[ "$(pids 2 3)" = "$others" ]

# The running hosts get the new host's token before it can be healthy.
seawall cluster add --offline --dir cluster sw4.example.org
seawall cluster apply --dir cluster
ssh sw4.example.org seawall status --config /etc/seawall/seawall.toml --wait 2m | contains '28 of 28'
[ "$(apply --dry-run | grep -c 'up to date')" = 4 ]
