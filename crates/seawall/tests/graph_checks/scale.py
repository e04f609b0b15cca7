"""Look-ups and cascading deletes on large data. They judge time, so they need a release build and a quiet machine."""

import json
import random
import statistics
import time

from applications.fixture import TIMEOUT, wait_for

from . import server
from .server import Graph

SIZES = (100_000, 1_000_000)
ROUNDS = 5
LOOKUPS = 10_000
# A scan would cost ten times as much. The margin is for deeper B-trees, of which less is in SQLite's cache.
COST_RATIO_MAX = 1.3
# Both sizes then miss the caches alike.
SMALL_CACHES = ("follower_cache=1MiB", "leader_cache=1MiB")
SCHEMA = """
[object.user]
number = 1
fields.email = { number = 1, type = "text", unique = true }
"""

EDGES = 200_000
DELETED = 1
KEPT = 2
# In seconds. A write may wait for one of the job's transactions or for a checkpoint, but not for the job.
P99_MAX = 0.1
LATENCY_MAX = 1.0
WRITES_MIN = 100


def user(number: int) -> int:
    """An id. Consecutive numbers are in different logical shards."""
    return (number % 65536 << 47) + number + 10


def email(number: int) -> str:
    return f"user{number}@example.org"


def lookup() -> None:
    with server.start(*SMALL_CACHES) as small, server.start(*SMALL_CACHES) as large:
        graphs = dict(zip(SIZES, (small, large), strict=True))
        for size, graph in graphs.items():
            (graph.dir / "schema.toml").write_text(SCHEMA)
            graph.cli("schema", "apply", "schema.toml")
            graph.load({"object": {"id": user(n), "type": "user", "fields": {"email": email(n)}}} for n in range(size))

        # The sizes alternate, so that noise slows both. The first round is a warm-up.
        rounds = [[lookup_cost(graph, size, seed) for size, graph in graphs.items()] for seed in range(ROUNDS + 1)][1:]

    for index, size in enumerate(SIZES):
        print(f"{size:,} objects: {statistics.median(costs[index] for costs in rounds) * 1e6:.0f} µs of CPU a look-up")
    ratios = sorted(costs[1] / costs[0] for costs in rounds)
    print(f"ratio {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f}), at most {COST_RATIO_MAX}")
    assert statistics.median(ratios) <= COST_RATIO_MAX


def lookup_cost(graph: Graph, size: int, seed: int) -> float:
    before = graph.cpu_seconds()
    for number in random.Random(seed).sample(range(size), LOOKUPS):
        assert int(graph.call("OBJ.FIND", "user", "email", email(number))[b"id"]) == user(number)
    return (graph.cpu_seconds() - before) / LOOKUPS


def cascade() -> None:
    with server.start() as graph:
        for node in (DELETED, KEPT):
            graph.call("OBJ.ADD", "user", "ID", node, "FIELDS", "name", "Ann")
        graph.load(
            {"association": {"id1": user(n), "type": "follows", "id2": DELETED, "time": n + 1}} for n in range(EDGES)
        )
        assert remaining(graph) == EDGES

        writer = Writer(graph)
        start = time.monotonic()
        writer.write("OBJ.DELETE", DELETED, "CASCADE")
        for goal in (EDGES * 3 // 4, EDGES // 2):
            writer.write_until(goal)
            graph.kill_and_restart()
            assert 0 < remaining(graph) <= goal, "the kill must interrupt the job, and undo nothing"
            # It waits until the killed process's leases have ended, and is not timed.
            graph.call("OBJ.UPDATE", KEPT, "FIELDS", "name", "Ann")
        writer.write_until(0)
        print(f"{EDGES:,} edges deleted in {time.monotonic() - start:.0f} s, with two kills")

        check_contents(graph, writer.followers)

    p99 = statistics.quantiles(writer.latencies, n=100, method="inclusive")[-1]
    slowest = max(writer.latencies)
    print(f"{len(writer.latencies):,} writes meanwhile: p99 {p99 * 1000:.0f} ms, slowest {slowest * 1000:.0f} ms")
    assert len(writer.latencies) >= WRITES_MIN and p99 <= P99_MAX and slowest <= LATENCY_MAX


def remaining(graph: Graph) -> int:
    return graph.call("ASSOC.COUNT", DELETED, "followed_by", "CRITICAL")


class Writer:
    """Writes to the deleted node's shard, and to the lists that the job is changing."""

    def __init__(self, graph: Graph) -> None:
        self.graph = graph
        self.latencies: list[float] = []
        self.followers: set[int] = set()

    def write(self, *command: str | int) -> None:
        start = time.monotonic()
        self.graph.call(*command)
        self.latencies.append(time.monotonic() - start)

    def write_until(self, goal: int) -> None:
        deadline = time.monotonic() + TIMEOUT
        while (left := remaining(self.graph)) > goal:
            assert time.monotonic() < deadline, f"{left} edges remain"
            # The job deletes the newest edges first.
            follower = user(left - 1)
            self.write("ASSOC.ADD", follower, "follows", KEPT)
            self.write("OBJ.UPDATE", KEPT, "FIELDS", "created", left)
            self.followers.add(follower)


def check_contents(graph: Graph, followers: set[int]) -> None:
    """Only the writer's edges are left, in the counts and in the rows."""
    assert graph.call("OBJ.GET", DELETED) is None
    assert graph.call("ASSOC.COUNT", KEPT, "followed_by") == len(followers)

    def has_right_counts() -> bool:
        batches = ([user(n) for n in range(first, first + 100)] for first in range(0, EDGES, 100))
        return all(graph.call("ASSOC.MCOUNT", "follows", *ids) == [int(i in followers) for i in ids] for ids in batches)

    # The last transaction may still be writing the other shard.
    wait_for("every inverse is deleted", has_right_counts)
    lines = map(json.loads, graph.cli("export").splitlines())
    edges = [line["association"] for line in lines if "association" in line]
    assert {int(edge[end]) for edge in edges for end in ("id1", "id2")} == followers | {KEPT}
