"""Runs the three servers under the shipped unit, as root on the scratch machine that `app_unit.rs` prepares."""

import json
import pwd
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fixture import COMMANDS, TIMEOUT, Load, request, wait_for

BALANCER_PORT = 8080


def shell(script, code=0):
    result = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert result.returncode == code, f"{script} exited {result.returncode}:\n{result.stdout}{result.stderr}"
    return result.stdout + result.stderr


class Client:
    def __init__(self, name):
        self.headers = {"Host": f"{name}.test", "Content-Type": "text/plain"}

    def request(self, method="GET", path="/", body=None):
        return request(BALANCER_PORT, method, path, body, self.headers)


def configure(extra=""):
    lines = []
    for name, command in COMMANDS.items():
        lines += [f"[app.{name}]", f"command = {json.dumps(command)}", f"dir = '/srv/{name}/current'"]
        lines += [f"host = '{name}.test'", "health = '/health'", "env.PYTHONPATH = '/srv/python'", extra]
    Path("/etc/seawall/seawall.toml").write_text("\n".join(lines))


def install(version):
    for name in COMMANDS:
        shutil.copytree(f"/srv/source/{name}", f"/srv/{name}/{version}")
        shell(f"cd /srv/{name}; printf {version} >{version}/version; ln -sfn {version} current")


def processes():
    """The directories in /proc of all processes that work in a release."""
    links = shell("find /proc/[0-9]*/cwd -lname '/srv/*/v?' 2>/dev/null || true")
    return {Path(link).parent for link in links.split()}


def is_serving(name, version):
    if Client(name).request() != (200, version):
        return False
    app = json.loads(shell(f"seawall apps {name} --json 2>/dev/null || echo null"))
    is_deployed = app and all(deploy["state"] in ("done", "reverted") for deploy in app["deploys"])
    return is_deployed and [instance["state"] for instance in app["instances"]] == ["healthy"]


def wait_until_served(version):
    wait_for(f"all serve {version}", lambda: all(is_serving(name, version) for name in COMMANDS))


def assert_confined(user):
    assert len(processes()) >= len(COMMANDS)
    for process in processes():
        status = (process / "status").read_text()
        for line in [f"Uid:\t{pwd.getpwnam(user).pw_uid}\t", f"CapPrm:\t{0:016}", "NoNewPrivs:\t1"]:
            assert line in status, status

        inside = f"nsenter --mount --target {process.name}"
        assert "Read-only" in shell(f"{inside} touch /srv/file", code=1)
        shell(f"{inside} setpriv --reuid {user} touch /tmp/of-{user} /var/tmp/of-{user}")
        shell(f"test ! -e /tmp/of-{user}; test ! -e /var/tmp/of-{user}")


def start():
    shell("""cp /srv/deploy/systemd/seawall.service /etc/systemd/system/
        sh /srv/deploy/debian/postinst configure
        chmod -R a+rX /srv/source /srv/node_modules /srv/python /usr/local/bin
        mkdir /etc/seawall""")
    install("v1")
    configure()

    shell("systemctl start seawall")
    wait_until_served("v1")


def outlive_restarts(version, user):
    before = processes()
    for command in ["restart", "kill --kill-whom=main --signal=KILL"]:
        shell(f"systemctl {command} seawall")
        wait_until_served(version)
        assert processes() == before
    assert_confined(user)


def deploy_under_load(version, code=0):
    """Returns the distinct responses of the requests that failed."""

    def deploy_one(name):
        with Load(Client(name)) as load:
            shell(f"seawall deploy {name}", code)
        return load.failures()

    install(version)
    with ThreadPoolExecutor() as pool:
        return set().union(*pool.map(deploy_one, COMMANDS))


def survive_faults(version):
    before = processes()
    assert deploy_under_load("crash", code=3) == set()
    assert deploy_under_load("errors", code=3) == {(500, "errors")}
    assert processes() == before

    shell("kill -STOP " + " ".join(process.name for process in before))
    wait_for("the hung processes have ended", lambda: not before & processes())
    wait_until_served(version)


def deploy(version):
    before = processes()
    failures = deploy_under_load(version)
    assert not failures, failures

    wait_until_served(version)
    wait_for("the old processes have ended", lambda: not before & processes())
    for name in COMMANDS:
        assert f"starting {version}" in shell(f"seawall logs {name} -n 1000")


def change_user():
    shell("useradd --system shop")
    configure("user = 'shop'")
    assert "app-users.conf" in shell("seawall deploy go", code=3)

    configure()
    shell("""install -D -m 644 -t /etc/systemd/system/seawall.service.d /srv/deploy/systemd/app-users.conf
        systemctl daemon-reload
        systemctl restart seawall""")
    wait_until_served("v2")
    configure("user = 'shop'")
    deploy("v3")


def remove_package():
    shell("systemctl stop seawall")
    assert len(processes()) >= len(COMMANDS)

    output = shell("sh /srv/deploy/debian/prerm remove")
    assert not processes(), output
    foreign_files = shell("find /var/lib/seawall ! -user seawall")
    assert not foreign_files, foreign_files


start()
outlive_restarts("v1", "seawall")
survive_faults("v1")
deploy("v2")
change_user()
outlive_restarts("v3", "shop")
deploy("v4")
remove_package()
