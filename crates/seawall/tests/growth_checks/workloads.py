"""Each function fills a server and returns its operations. An operation returns as many items at every size."""

import itertools
import json
import random
import string
import time
from collections.abc import Callable

from .server import BULK_TIMEOUT, Server

Operations = dict[str, Callable[[], int]]

PAGE = 25
# Links with each rare property, spread evenly over time.
RARE = 10
SEGMENT_LINKS = 4096
CHANNELS = 10


def links(server: Server, size: int) -> Operations:
    server.headers["X-Api-Key"] = key = server.cli("keys", "create", "root", "--level=admin").strip()
    server.headers["Authorization"] = f"Bearer {key}"
    # A search also walks the links that fill no segment yet. Every size gets the average number of those.
    import_links(server, size + (SEGMENT_LINKS // 2 - size) % SEGMENT_LINKS)
    wait_until_indexed(server)

    def search(query: str) -> Callable[[], int]:
        return lambda: len(server.call(f"/api/v1/links?limit={PAGE}&{query}")["links"])

    def shlink(query: str) -> Callable[[], int]:
        return lambda: len(server.call(f"/rest/v3/short-urls?{query}")["shortUrls"]["data"])

    queries = ["q=marzipan", "q=example", "tag=rare", "tag=team7", "domain=go.example", "state=disabled"]
    return {query: search(query) for query in queries} | {
        "Shlink's list": shlink(""),
        "Shlink's list of a tag": shlink("tags%5B%5D=team7"),
        "overview of a rare tag": lambda: server.call("/api/v1/overview?tag=rare")["links"],
    }


def import_links(server: Server, size: int) -> None:
    rng = random.Random(1)
    words = ["".join(rng.choices(string.ascii_lowercase, k=7)) for _ in range(20_000)]

    def link(number: int) -> object:
        kind = number % (size // RARE + 1)
        return {
            "code": f"c{number}",
            "domain": "go.example" if kind == 1 else None,
            "url": f"https://example.org/{'-'.join(rng.choices(words, k=3))}/{'marzipan' if kind == 2 else number}",
            "created_at_ms": number + 1,
            "properties": {"tags": ["rare" if kind == 3 else f"team{number % 100}"], "disabled": kind == 4},
        }

    for first in range(0, size, 100):
        server.call("/api/v1/import", {"links": [link(number) for number in range(size)[first : first + 100]]})


def wait_until_indexed(server: Server) -> None:
    is_indexing = f"""SELECT 1 FROM links_index_lease UNION ALL
        SELECT 1 WHERE (SELECT count(*) FROM links WHERE indexed_version <> version) >= {SEGMENT_LINKS}"""
    deadline = time.monotonic() + BULK_TIMEOUT
    while server.sql(is_indexing):
        assert time.monotonic() < deadline, "the links were not indexed"
        time.sleep(2)


def chat(server: Server, size: int) -> Operations:
    """Every message is unread. The first of each channel mentions the reader, and all others another member."""
    writer, reader, other = (json.loads(server.cli("--json", "user", "create", name)) for name in ["ada", "bob", "eve"])
    guild = json.loads(server.cli("--json", "guild", "create", "Harbour", "--owner=ada"))["id"]
    for name in ["bob", "eve"]:
        server.cli("guild", "add", guild, name)

    server.headers["Authorization"] = writer["token"]
    for number in range(CHANNELS):
        channel = server.call(f"/api/v10/guilds/{guild}/channels", {"name": f"room{number}"})["id"]
        for user in [reader] + [other] * (size // CHANNELS - 1):
            server.call(f"/api/v10/channels/{channel}/messages", {"content": f"hello <@{user['user']['id']}>"})

    server.headers["Authorization"] = reader["token"]
    states = f"/api/v10/users/@me/guilds/{guild}/read-states?with_archived=true"
    return {
        "unread counts": lambda: sum(state["mention_count"] for state in server.call(states)),
        "inbox": lambda: len(server.call("/api/v10/users/@me/mentions?limit=3")),
    }


def graph(server: Server, size: int) -> Operations:
    """Pages through a list from its middle."""
    edges = ({"association": {"id1": 1, "type": "follows", "id2": n + 2, "time": n // 100 + 1}} for n in range(size))
    (server.dir / "import.ndjson").write_text("".join(f"{json.dumps(edge)}\n" for edge in edges))
    server.cli("import", "import.ndjson")

    path = f"/v1/assocs/1/follows?limit={PAGE}"
    cursor = server.call(f"{path}&high={size // 200}")["next"]
    positions = itertools.cycle(range(size // 2, size - PAGE, PAGE))
    return {
        "page after a cursor": lambda: len(server.call(f"{path}&after={cursor}")["associations"]),
        "next page by position": lambda: len(server.call(f"{path}&pos={next(positions)}")["associations"]),
    }
