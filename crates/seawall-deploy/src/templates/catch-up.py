"""Patroni's pre_promote: streams the WAL that another standby has and this server lacks.

Patroni promotes the synchronous standby even if another has received more. That one could follow only after
pg_rewind, and commits would wait for it. This server already has every acknowledged commit, so the caller limits the
time and ignores a failure.
"""

import json
import os
import signal
import ssl
import sys
import tempfile
import time
from http.client import HTTPSConnection
from typing import IO, Any, NamedTuple

import psycopg2  # type: ignore[import-untyped]
import yaml  # type: ignore[import-untyped]

CONFIG = "/etc/patroni/config.yml"
# In seconds. libpq accepts no shorter timeout.
CONNECT_TIMEOUT = 2
POLL_INTERVAL = 0.05
# Patroni 3.0.4 added the last two.
RUNNING_STATES = ("running", "streaming", "in archive recovery")

Table = dict[str, Any]


class Position(NamedTuple):
    system: str
    timeline: int
    lsn: list[int]


def other_members(config: Table) -> list[Table]:
    api = config["restapi"]
    connection = HTTPSConnection(api["connect_address"], context=ssl.create_default_context(cafile=api["cafile"]))
    connection.request("GET", "/cluster")
    members = json.load(connection.getresponse())["members"]
    return [member for member in members if member["name"] != config["name"]]


def login(postgres: Table, host: str, port: int) -> Table:
    options = dict(postgres["authentication"]["replication"], host=host, port=port)
    options["user"] = options.pop("username")
    return options


def connect(options: Table) -> Any:
    connection = psycopg2.connect(**options, replication="true", connect_timeout=CONNECT_TIMEOUT)
    connection.autocommit = True
    return connection.cursor()


def position(cursor: Any) -> Position:
    cursor.execute("IDENTIFY_SYSTEM")
    system, timeline, lsn, _ = cursor.fetchone()
    return Position(system, timeline, [int(part, 16) for part in lsn.split("/")])


def follow(postgres: Table, options: Table, passfile: IO[str]) -> None:
    """Needs no undoing: a primary ignores the setting, and Patroni rewrites the file."""
    # PostgreSQL logs the setting, so it must not contain the password. A named file would remain after a kill.
    options = dict(options, passfile=f"/proc/{os.getpid()}/fd/{passfile.fileno()}", application_name="catch-up")
    password = options.pop("password").replace("\\", "\\\\").replace(":", "\\:")
    print(f"*:*:*:*:{password}", file=passfile, flush=True)

    conninfo = psycopg2.extensions.make_dsn(**options).replace("\\", "\\\\").replace("'", "''")
    with open(f"{postgres['data_dir']}/postgresql.conf", "a") as file:
        file.write(f"primary_conninfo = '{conninfo}'\n")
    with open(f"{postgres['data_dir']}/postmaster.pid") as file:
        os.kill(int(file.readline()), signal.SIGHUP)


def catch_up(postgres: Table, standbys: list[Table]) -> None:
    port = int(postgres["listen"].rpartition(":")[2])
    local = connect(login(postgres, postgres["parameters"]["unix_socket_directories"], port))
    own = position(local)

    for standby in standbys:
        if standby["state"] not in RUNNING_STATES:
            continue
        options = login(postgres, standby["host"], standby["port"])
        try:
            other = position(connect(options))
        except psycopg2.Error as error:
            print(f"cannot read the WAL position of {standby['name']}: {error}", file=sys.stderr)
            continue
        if (other.system, other.timeline) != (own.system, own.timeline):
            continue

        if other.lsn > own.lsn:
            print(f"streaming WAL from {standby['name']} before the promotion", file=sys.stderr)
            with tempfile.TemporaryFile("w") as passfile:
                follow(postgres, options, passfile)
                while position(local).lsn < other.lsn:
                    time.sleep(POLL_INTERVAL)
        # Commits need only one standby that can follow.
        return


if __name__ == "__main__":
    with open(CONFIG) as file:
        config = yaml.safe_load(file)
    catch_up(config["postgresql"], other_members(config))
