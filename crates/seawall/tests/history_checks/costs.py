"""What the tier costs. These checks judge CPU time, so they need a release build and a quiet machine."""

import contextlib
import os
import random
import sqlite3
import statistics
import time
from pathlib import Path

from . import archive, server
from .databases import Cassandra
from .server import Chat

SMALL = 100_000
LARGE = 1_000_000
# Seconds between two messages: the large channel covers two years.
SPACING = 60
# A channel's newest messages, and those that do not yet fill a segment.
IN_SQL_MAX = 400
# Both sides run in each round, so that noise slows both. One more round comes first, as a warm-up.
ROUNDS = 7

PAGES = 1000
PAGE = 50
# A scan would cost ten times as much. The margin is for noise.
PAGE_RATIO_MAX = 1.2
# Bytes of SQL for each moved message. Its segment's row in the index is all that may stay.
GROWTH_MAX = 2
# The change stream and the idempotency records expire, whatever the size of the history.
EXPIRING_TABLES = ("sw_log", "sw_idem")
# An import keeps a row for each message, so that it can be run again. A message that is sent has none.
IMPORT_TABLE = "chat_import_ids"

SENDS = 5000
IDLE_SECONDS = 10
SEND_RATIO_MAX = 1.2


def cpu_seconds(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def is_within(what: str, pairs: list[tuple[float, float]], limit: float) -> bool:
    """Prints and judges the ratio of each round's second cost to its first, without the warm-up."""
    first, second = (statistics.median(costs) * 1e6 for costs in zip(*pairs[1:], strict=True))
    ratios = sorted(after / before for before, after in pairs[1:])
    ratio = statistics.median(ratios)
    print(f"{what}: {first:.0f} and {second:.0f} µs of CPU")
    print(f"  ratio {ratio:.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f}), at most {limit}", flush=True)
    return ratio <= limit


def age(number: int) -> int:
    return (LARGE - number) * SPACING


def load(chat: Chat, numbers: range) -> str:
    """Imports these messages into one channel, and returns the path of its messages."""
    rng = random.Random(numbers.start)
    messages = [archive.message(rng, age(number)) for number in numbers]
    archive.write_channel(chat.dir / "archive", "long", archive.snowflake(age(-1)), messages)
    chat.load(chat.dir / "archive")

    (guild,) = chat.ok("alice", "GET", "/users/@me/guilds")
    channels = chat.ok("alice", "GET", f"/guilds/{guild['id']}/channels")
    return next(f"/channels/{channel['id']}/messages" for channel in channels if channel["name"] == "long")


def table_bytes(chat: Chat) -> dict[str, int]:
    """The pages in use by each table and its indexes. SQLite reuses free pages, and does not return them."""
    query = "SELECT tbl_name, sum(pgsize) FROM dbstat JOIN sqlite_schema USING (name) GROUP BY tbl_name"
    sizes: dict[str, int] = {}
    for path in chat.dir.rglob("chat-*.db"):
        with contextlib.closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as shard:
            for table, size in shard.execute(query):
                sizes[table] = sizes.get(table, 0) + size
    assert "chat_messages" in sizes
    return sizes


def sql_is_level(before: dict[str, int], chat: Chat, messages: int, uncounted: tuple[str, ...]) -> bool:
    growth = {table: (size - before[table]) / messages for table, size in table_bytes(chat).items()}
    lasting = sum(size for table, size in growth.items() if table not in uncounted)
    print(f"SQL keeps {lasting:.2f} bytes for each further message, at most {GROWTH_MAX}")
    for table in filter(growth.get, growth):
        print(f"  {table}: {growth[table]:.2f}{' (not counted)' if table in uncounted else ''}")
    return lasting <= GROWTH_MAX


def scale(node: Cassandra) -> None:
    # Without the cache, each page reaches Cassandra at both sizes.
    with (
        server.start(*server.tier(node, "cache_bytes=0")) as small,
        server.start(*server.tier(node, "cache_bytes=0")) as large,
    ):
        sides = []
        for chat, size in ((small, SMALL), (large, LARGE)):
            for first in range(0, size, SMALL):
                path = load(chat, range(first, first + SMALL))
                chat.wait_for_mover(first + SMALL - IN_SQL_MAX)
            sides.append((chat, path, size))

        rounds = [[page_cost(node, *side, seed) for side in sides] for seed in range(ROUNDS + 1)]
        verdicts = [sql_is_level(table_bytes(small), large, LARGE - SMALL, (*EXPIRING_TABLES, IMPORT_TABLE))]

    for name in rounds[0][0]:
        pairs = [(at_small[name], at_large[name]) for at_small, at_large in rounds]
        verdicts.append(is_within(f"an old page among {SMALL:,} and {LARGE:,}, {name}", pairs, PAGE_RATIO_MAX))
    assert all(verdicts)


def page_cost(node: Cassandra, chat: Chat, path: str, size: int, seed: int) -> dict[str, float]:
    reads = chat.counter("reads")
    own = cpu_seconds(chat.process.pid)
    total = own + cpu_seconds(node.pid)
    for number in random.Random(seed).sample(range(PAGE, size - IN_SQL_MAX), PAGES):
        assert len(chat.ok("alice", "GET", f"{path}?limit={PAGE}&before={archive.snowflake(age(number))}")) == PAGE

    after = cpu_seconds(chat.process.pid)
    assert PAGES <= chat.counter("reads") - reads <= 2 * PAGES, "a page reads one or two segments"
    return {"Seawall": (after - own) / PAGES, "with Cassandra": (after + cpu_seconds(node.pid) - total) / PAGES}


def idle_cpu_share(chat: Chat) -> float:
    before = cpu_seconds(chat.process.pid)
    time.sleep(IDLE_SECONDS)
    return (cpu_seconds(chat.process.pid) - before) / IDLE_SECONDS


def send(node: Cassandra) -> None:
    """A send's cost includes moving the message. What chat uses while idle is subtracted, or it would hide a gap."""
    rng = random.Random(1)
    with server.start() as plain, server.start(*server.tier(node)) as tiered:
        paths = {chat: load(chat, range(100)) for chat in (plain, tiered)}
        tables = table_bytes(tiered)
        idle = idle_cpu_share(plain)
        pairs = []
        for number in range(1, ROUNDS + 2):
            start = time.monotonic()
            before = {chat: cpu_seconds(chat.process.pid) for chat in paths}
            for _ in range(SENDS):
                body = {"content": archive.text(rng)}
                for chat, path in paths.items():
                    chat.ok("alice", "POST", path, body)
            tiered.wait_for_mover(number * SENDS - IN_SQL_MAX)

            background = idle * (time.monotonic() - start)
            costs = {chat: (cpu_seconds(chat.process.pid) - before[chat] - background) / SENDS for chat in paths}
            pairs.append((costs[plain], costs[tiered]))

        is_level = sql_is_level(tables, tiered, len(pairs) * SENDS, EXPIRING_TABLES)

    assert is_within("a send without and with the tier", pairs, SEND_RATIO_MAX) and is_level
