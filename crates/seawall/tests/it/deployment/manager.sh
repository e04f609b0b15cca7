# Stands in for systemd: on each request, stops the service if it runs, and starts it as its unit says.
set -eu
setting() { sed -n "s/^$1=//p" /etc/systemd/system/seawall.service; }
pid=
while read -r _ </var/request; do
    if [ -n "$pid" ]; then
        kill "$pid"
        wait "$pid"
    fi
    install -d -o "$(setting User)" -m "$(setting StateDirectoryMode)" "/var/lib/$(setting StateDirectory)"
    cd "$(setting WorkingDirectory)"
    env -i PATH=/usr/local/bin:/usr/bin setpriv --reuid "$(setting User)" --regid "$(setting Group)" --clear-groups \
        --pdeathsig KILL $(setting ExecStart) &
    pid=$!
    echo "service started"
    echo done >/var/response
done
