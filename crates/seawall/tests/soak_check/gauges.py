"""Samples what could leak, and judges whether it has levelled off."""

import contextlib
import os
import ssl
import statistics
import urllib.request
from pathlib import Path

from registry_clients import fixture
from registry_clients.fixture import HOSTS, HUB

from . import cluster
from .cluster import Cluster

Sample = dict[str, float]

# By the last word of a gauge's name: the growth that counts as noise, as a share of the value and an amount.
NOISE = {
    "MiB": (0.05, 1),
    "connections": (0, 5),
    "descriptors": (0, 10),
    "files": (0, 20),
    "keys": (0.1, 50),
    "rows": (0.1, 50),
    "series": (0, 10),
    "threads": (0, 5),
}
# The tables that grow under this load, and how long the product keeps their rows.
KEPT_TABLES = {
    "for a day": ["chat_0.sw_idem", "feed_0.sw_idem", "graph_0.sw_idem", "links_0.sw_idem"],
    "for up to two days": ["chat_0.chat_homes", "feed_0.feed_notices"],
    "for 45 days": ["chat_0.chat_audit_log"],
    "for ever, to restore a deleted link": ["links_0.links"],
    "for ever, as the search index of those links": ["links_0.links_segments"],
    "for ever, as tombstones": ["graph_0.graph_objects", "graph_0.graph_lists", "graph_0.graph_purges"],
    "for ever, as a record of an erasure": ["chat_0.chat_deletions", "feed_0.feed_deletions", "feed_0.feed_reserved_handles"],
}
KEPT = {f"{table} rows": f"kept {why}" for why, tables in KEPT_TABLES.items() for table in tables}
KEPT |= {f"{host} operator's history MiB": "kept for 8 days" for host in HOSTS}
# These need not grow. Their daily clean-up comes an hour into the run if the table was empty at its first attempt.
CLEANED_DAILY = {"feed_0.feed_notices rows"}

METRICS_PORTS = [8500, 8081, 7010, 7020, 7030, 7040, 7000]
ROWS = """SELECT schemaname || '.' || relname, (xpath('//count/text()',
    query_to_xml('SELECT count(*) FROM ' || relid::regclass, false, false, '')))[1] FROM pg_stat_user_tables"""
JOURNAL_BYTES = "SELECT coalesce(sum(length(data)), 0) FROM chat_0.chat_journals"


def of_process(name: str, pid: int) -> Sample:
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return {
        f"{name} memory MiB": int(status["RssAnon"].split()[0]) / 1024,
        f"{name} descriptors": len(os.listdir(f"/proc/{pid}/fd")),
        f"{name} threads": int(status["Threads"]),
    }


def of_directory(directory: Path) -> Sample:
    sizes = []
    for parent, _, names in os.walk(directory):
        # The snapshot of the operator's history grows with it.
        for name in (name for name in names if not name.startswith("series")):
            with contextlib.suppress(FileNotFoundError):
                sizes.append(Path(parent, name).stat().st_size)
    return {f"{directory} MiB": sum(sizes) / (1 << 20), f"{directory} files": len(sizes)}


def metrics(host: str, token: str) -> dict[str, str]:
    tls = ssl.create_default_context(cafile="cluster/ca.pem")
    series = {}
    for port in METRICS_PORTS:
        request = urllib.request.Request(f"https://{host}:{port}/metrics", headers={"Authorization": f"Bearer {token}"})
        with urllib.request.urlopen(request, context=tls, timeout=fixture.TIMEOUT) as response:
            lines = response.read().decode().splitlines()
        series |= dict(line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
    return series


def sample(hosts: Cluster) -> Sample:
    for process in fixture.RUNNING:
        assert process.child.poll() is None, f"{process.name} has exited"

    values = of_directory(Path("shared/files"))
    for name, process in hosts.processes.items():
        values |= of_process(name, process.child.pid)
    for host in HOSTS:
        values |= of_directory(Path(host, "seawall"))
        series = metrics(host, hosts.token)
        values[f"{host} series"] = len(series)
        values[f"{host} operator's history MiB"] = history = int(series["seawall_operator_series_bytes"]) / (1 << 20)
        values[f"{host} memory MiB"] -= history

    primary = cluster.primary()
    values |= {f"{table} rows": int(rows) for table, rows in cluster.sql(primary, ROWS)}
    # A row is one commit, and the number of events that share a commit varies with timing.
    del values["chat_0.chat_journals rows"]
    values["chat_0.chat_journals MiB"] = int(cluster.sql(primary, JOURNAL_BYTES)[0][0]) / (1 << 20)
    values["database connections"] = int(cluster.sql(primary, "SELECT count(*) FROM pg_stat_activity")[0][0])
    values["Redis keys"] = int(fixture.run("redis-cli", "-h", HUB, "dbsize"))
    return values


def judge(samples: list[Sample]) -> list[str]:
    """Prints the gauges, and returns those that failed.

    It compares the second quarter's mean with the last one's, so that hourly jobs weigh the same in both.
    """
    quarter = len(samples) // 4
    failed = [f"{name} is missing" for name in KEPT if name not in samples[-1]]
    print(f"{'':50} {'before':>10} {'after':>10} {'limit':>10}")
    for name in sorted(samples[-1]):
        before, after = (
            statistics.mean(values.get(name, 0) for values in part)
            for part in (samples[quarter : 2 * quarter], samples[-quarter:])
        )
        share, amount = NOISE[name.split()[-1]]
        limit = before * (1 + share) + amount
        grows = after > limit
        # The kept ones are the negative control: a leak at their rate would be noticed.
        if grows != (name in KEPT) and name not in CLEANED_DAILY:
            failed.append(f"{name} {'grows' if grows else 'should grow'}")
        if before or after:
            print(f"{name:50} {before:10.1f} {after:10.1f} {limit:10.1f}  {KEPT.get(name, '')}".rstrip())
    return failed
