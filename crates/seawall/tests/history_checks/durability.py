"""No message moves to a node that acknowledges writes before they are on disk."""

import random

from applications.fixture import wait_for

from . import archive, server
from .databases import Cassandra

# A channel's newest 100 messages stay in SQL.
MESSAGES = 150
MOVED = 50


def commit_log(node: Cassandra) -> None:
    rng = random.Random(1)
    messages = [archive.message(rng, 1000 - number) for number in range(MESSAGES)]

    node.restart("commitlog_sync: periodic\ncommitlog_sync_period: 10000ms")
    with server.start() as chat:
        archive.write_channel(chat.dir / "archive", "general", archive.snowflake(2000), messages)
        chat.load(chat.dir / "archive")
        with chat.stopped():
            chat.settings += server.tier(node)

        wait_for("the mover refuses", lambda: "commitlog_sync = periodic" in str(chat.ok(None, "GET", "/history")))
        assert chat.moved() == 0

        node.restart()
        chat.wait_for_mover(MOVED)
