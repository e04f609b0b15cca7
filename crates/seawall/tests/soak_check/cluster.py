"""Three hosts from `cluster init`, with Patroni, Redis, uploads and backups. It needs namespaces of its own."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

from registry_clients import fixture
from registry_clients.fixture import HOSTS, HUB, Process

DOMAIN = "soak.test"
BINARY = "./seawall"
# With the default sizes the caches and Raft's log would take many hours to fill, and hide a leak until then.
SETTINGS = {
    "registry.cluster.log_max": '"1MiB"',
    "links.cache_entries": 1000,
    "chat.ring_entries": 2048,
    "graph.follower_cache": '"1MiB"',
    "graph.leader_cache": '"1MiB"',
    "feed.cache": '"1MiB"',
}
# The directories of which each database host needs its own.
PRIVATE = {"etc": "/etc/patroni", "data": "/var/lib/postgresql", "run": "/run/postgresql", "work": "/var/lib/pgbackrest"}


def as_postgres(host: str, *command: str) -> list[str]:
    mounts = "".join(f"mount --bind {host}/{name} {path} && " for name, path in PRIVATE.items())
    user = "setpriv --reuid postgres --regid postgres --init-groups"
    return fixture.on(host, ["unshare", "--mount", "sh", "-c", f'{mounts}exec {user} "$@"', "sh", *command])


def sql(host: str, statement: str) -> list[list[str]]:
    rows = fixture.run(*as_postgres(host, "psql", "-XAt", "seawall", "-c", statement))
    return [row.split("|") for row in rows.splitlines()]


def primary() -> str:
    (host,) = (host for host in HOSTS if sql(host, "SELECT pg_is_in_recovery()") == [["f"]])
    return host


def succeeds(command: list[str]) -> bool:
    return subprocess.run(command, capture_output=True, timeout=fixture.TIMEOUT, check=False).returncode == 0


class Cluster:
    def __init__(self) -> None:
        fixture.create_network()
        Path("/run/postgresql").mkdir()
        fixture.run("mount", "-t", "tmpfs", "tmpfs", "/dev/shm")
        # Patroni would arm it, and the machine would reboot after the check.
        if Path("/dev/watchdog").exists():
            fixture.run("mount", "--bind", "-o", "ro", "/etc/passwd", "/dev/watchdog")
        # The user postgres may be unable to reach the original.
        shutil.copy(os.environ["SEAWALL_BINARY"], BINARY)
        Path("shared/backups/postgres").mkdir(parents=True)
        shutil.chown("shared/backups/postgres", "postgres", "postgres")

        shared = Path("shared").resolve()
        options = [f"--domain={DOMAIN}", f"--patroni={','.join(HOSTS)}", f"--redis=redis://{HUB}"]
        options += [f"--backup-url={shared}/backups", f"--files-url={shared}/files"]
        fixture.run(BINARY, "cluster", "init", "--out=cluster", *options, *HOSTS)
        self.token = Path("cluster/admin.token").read_text().strip()

        Process("redis", ["redis-server", "--bind", HUB, "--protected-mode", "no", "--save", ""])
        # The long-lived processes of the binary, which are measured.
        self.processes: dict[str, Process] = {}
        for host in HOSTS:
            self.start_host(host)
        fixture.wait_for("the cluster is healthy", self.is_healthy)
        self.start_database_backups()

    def start(self, name: str, command: list[str]) -> None:
        self.processes[name] = Process(name, command)

    def start_host(self, host: str) -> None:
        shutil.copytree(f"cluster/patroni/{host}", f"{host}/etc")
        for name in PRIVATE:
            Path(host, name).mkdir(exist_ok=True)
        fixture.run("chown", "-R", "postgres:", host)

        flags = [f"--config=cluster/{host}/seawall.toml", f"--data={host}/seawall"]
        flags += [f"--set={key}={value}" for key, value in SETTINGS.items()]
        self.start(host, fixture.on(host, [BINARY, "up", *flags]))
        self.start(f"{host}-relay", as_postgres(host, BINARY, "cluster", "relay"))
        Process(f"{host}-patroni", as_postgres(host, "patroni", "/etc/patroni/config.yml"))

    def start_database_backups(self) -> None:
        config = "--config=/etc/patroni/backup.toml"
        fixture.wait_for("the standbys run", lambda: all(succeeds(as_postgres(host, "pg_isready")) for host in HOSTS))
        for host in sorted(HOSTS, key=primary().__ne__):
            fixture.run(*as_postgres(host, BINARY, "backup", "setup", config))
            self.start(f"{host}-backup", as_postgres(host, BINARY, "backup", "schedule", config))

    def is_healthy(self) -> bool:
        return succeeds([BINARY, "status", "--config=cluster/host-1/seawall.toml"])

    def reload(self) -> None:
        for host in HOSTS:
            self.processes[host].child.send_signal(signal.SIGHUP)
