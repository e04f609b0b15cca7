"""Patroni's pre_promote: streams the WAL that another standby has and this server lacks.

Patroni promotes the synchronous standby even if another has received more. That one could follow only after
pg_rewind, and commits would wait for it. This server already has every acknowledged commit, so the caller limits the
time and ignores a failure.
"""

import json
import ssl
import subprocess
import sys
import tempfile
import time
from collections import namedtuple
from http.client import HTTPSConnection

import psycopg2
import yaml

CONFIG = "/etc/patroni/config.yml"
# In seconds. libpq accepts no shorter timeout.
CONNECT_TIMEOUT = 2
POLL_INTERVAL = 0.05

Position = namedtuple("Position", "system timeline lsn")


def other_standbys(config):
    api = config["restapi"]
    connection = HTTPSConnection(api["connect_address"], context=ssl.create_default_context(cafile=api["cafile"]))
    connection.request("GET", "/cluster")
    members = json.load(connection.getresponse())["members"]
    return [member for member in members if member["name"] != config["name"] and member["state"] == "running"]


def login(postgres, host, port):
    options = dict(postgres["authentication"]["replication"], host=host, port=port)
    options["user"] = options.pop("username")
    return options


def connect(options):
    connection = psycopg2.connect(**options, replication="true", connect_timeout=CONNECT_TIMEOUT)
    connection.autocommit = True
    return connection.cursor()


def position(cursor):
    cursor.execute("IDENTIFY_SYSTEM")
    system, timeline, lsn, _ = cursor.fetchone()
    return Position(system, timeline, [int(part, 16) for part in lsn.split("/")])


def follow(postgres, options, passfile):
    """Needs no undoing: a primary ignores the setting, and Patroni rewrites the file."""
    # PostgreSQL logs the setting, so it must not contain the password.
    options = dict(options, passfile=passfile.name, application_name="catch-up")
    password = options.pop("password").replace("\\", "\\\\").replace(":", "\\:")
    print(f"*:*:*:*:{password}", file=passfile, flush=True)

    conninfo = psycopg2.extensions.make_dsn(**options).replace("\\", "\\\\").replace("'", "''")
    with open(f"{postgres['data_dir']}/postgresql.conf", "a") as file:
        file.write(f"primary_conninfo = '{conninfo}'\n")
    subprocess.run([f"{postgres['bin_dir']}/pg_ctl", "reload", "--silent", "-D", postgres["data_dir"]], check=True)


def catch_up(postgres, standbys):
    port = postgres["listen"].rpartition(":")[2]
    local = connect(login(postgres, postgres["parameters"]["unix_socket_directories"], port))
    own = position(local)

    for standby in standbys:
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
            with tempfile.NamedTemporaryFile("w") as passfile:
                follow(postgres, options, passfile)
                while position(local).lsn < other.lsn:
                    time.sleep(POLL_INTERVAL)
        # Commits need only one standby that can follow.
        return


if __name__ == "__main__":
    with open(CONFIG) as file:
        config = yaml.safe_load(file)
    catch_up(config["postgresql"], other_standbys(config))
