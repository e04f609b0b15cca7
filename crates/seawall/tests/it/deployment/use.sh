# shellcheck shell=bash disable=SC2154 # The page's commands set $short.
# Uses every system through the balancers after the page's commands. Each name resolves to another host.
at() { seawall "$1" --addr "https://$1.example.org:8443" "${@:2}"; }
field() { grep -o "\"$1\":\"[^\"]*\"" | sed -n "${2:-1}p" | cut -d'"' -f4; }
contains() { grep -F -- "$1" >/dev/null; }
# For what a system promises only eventually. The test's deadline ends it.
retry() { until "$@"; do sleep 0.2; done; }

curl --cacert cluster/ca.pem --silent --head "$short" | contains https://www.rust-lang.org/
shorten() { at links --token-file shop.token shorten "https://example.com/$CONTENT" >short.url; }
retry shorten
curl --cacert cluster/ca.pem --silent --head "$(cat short.url)" | contains "$CONTENT"

at registry kv get greeting | contains hello
at registry kv put note "$CONTENT"
at registry kv get note | contains "$CONTENT"

object=$(at graph obj add user "name=$CONTENT")
at graph obj get "$object" | contains "$CONTENT"

at feed user create --operator bob Bob >bob.token
at feed user create --operator eve Eve >eve.token
at feed --token-file bob.token follow eve
at feed --token-file eve.token post "$CONTENT"
in_feed() { at feed --token-file bob.token home | contains "$CONTENT"; }
retry in_feed

at chat user create carol --json | field token >carol.token
channel=$(at chat guild create Crew --owner carol | sed -n 's/^channel *//p' | cut -d' ' -f1)
at chat --token-file carol.token tail --count 1 >tail.out 2>tail.err &
retry grep -q connected tail.err
at chat --token-file carol.token send "$channel" "$CONTENT"
wait $!
contains "$CONTENT" <tail.out

for host in sw{1,2,3}.example.org; do
    curl --cacert cluster/ca.pem --silent --fail --oauth2-bearer "$(cat cluster/metrics.token)" \
        "https://$host:7010/metrics" | contains seawall_links
    ssh "root@$host" seawall status --config /etc/seawall/seawall.toml --wait 2m
    ssh "root@$host" seawall config show --config /etc/seawall/seawall.toml
done
[ "$(curl --cacert cluster/ca.pem --silent --output /dev/null --write-out '%{http_code}' \
    https://registry.example.org:8443/v1/kv/note)" = 403 ]

# The capture's negative control: a request without TLS, which the balancer refuses.
curl --silent --output /dev/null "http://links.example.org:8443/$IN_CLEAR"
