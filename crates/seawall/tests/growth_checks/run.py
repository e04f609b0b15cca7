"""`cargo xtask verify growth`: the cost of reads at ten times the data. Arguments select systems and engines."""

import statistics
import sys
from collections.abc import Callable

from . import workloads
from .server import Server, start

GROWTH = 10
RATIO_MAX = 2
ROUNDS = 7
REQUESTS = 50

ENGINES = ["sqlite", "postgres"]
NO_RATE_LIMITS = [f'rates.{bucket}.rate="100000/s"' for bucket in ["global", "messages", "changes", "reads"]]
# The workload, the smaller size, and settings.
SYSTEMS = {
    "links": (workloads.links, 30_720, ['domains=["go.example"]']),
    "chat": (workloads.chat, 1000, NO_RATE_LIMITS),
    "graph": (workloads.graph, 30_000, ["resp_listen=127.0.0.1:0"]),
}


def cost(server: Server, operation: Callable[[], int]) -> float:
    """CPU-seconds, with the database's."""
    before = server.cpu_seconds()
    for _ in range(REQUESTS):
        operation()
    return sum(seconds - before.get(pid, 0) for pid, seconds in server.cpu_seconds().items()) / REQUESTS


def worst_ratio(system: str, engine: str) -> float:
    fill, size, settings = SYSTEMS[system]
    with start(system, engine, settings) as small, start(system, engine, settings) as large:
        on_small = fill(small, size)
        on_large = fill(large, size * GROWTH)
        for server in (small, large):
            # It may have been idle for too long.
            server.connection.close()
            if server.database:
                # Autovacuum would do this within a minute, in the middle of the rounds.
                server.sql("VACUUM ANALYZE")

        ratios = []
        for name in on_small:
            assert on_small[name]() == on_large[name]() > 0, f"{name} must return as many items at both sizes"

            # The sizes alternate, so that noise slows both.
            rounds = [(cost(small, on_small[name]), cost(large, on_large[name])) for _ in range(ROUNDS)]
            ratios.append(statistics.median(costs[1] / costs[0] for costs in rounds))
            times = " and ".join(f"{statistics.median(costs) * 1000:.2f}" for costs in zip(*rounds, strict=True))
            print(f"{system} on {engine}, {name}: {times} ms of CPU, ratio {ratios[-1]:.2f}", flush=True)
    return max(ratios)


def main(names: list[str]) -> None:
    assert set(names) <= {*SYSTEMS, *ENGINES}, f"choose among {[*SYSTEMS, *ENGINES]}"
    systems = [name for name in names if name in SYSTEMS] or list(SYSTEMS)
    engines = [name for name in names if name in ENGINES] or ENGINES

    worst = max(worst_ratio(system, engine) for system in systems for engine in engines)
    assert worst <= RATIO_MAX, f"a ratio of {worst:.2f} is above {RATIO_MAX}"


if __name__ == "__main__":
    main(sys.argv[1:])
