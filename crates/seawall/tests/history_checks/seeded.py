"""A random sequence of requests gets the same responses with the tier and without it. SEAWALL_SEED picks another."""

import json
import os
import random
import shutil
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from applications.fixture import request, wait_for

from . import archive, databases, server
from .archive import DAY, EMOJI, USERS, Message
from .databases import Cassandra
from .pair import FILE_URL, MismatchError, Pair, Side
from .server import Chat

SEED = int(os.environ.get("SEAWALL_SEED", "1"))
# A write brings a segment back to SQL. So a round has one write of each kind, and waits for the mover first.
ROUNDS = 10
READS_PER_WRITE = 3
# The newest messages of a channel and its pins stay in SQL.
NEWEST = 100
NEWEST_IN_DM = 200

Request = tuple[str | None, str, str, object]


def on_sqlite(node: Cassandra) -> None:
    with server.start() as plain, server.start() as tiered:
        Run(plain, tiered).play(server.tier(node, "keep_unused=5s", "cache_bytes=0"))


def on_postgres(node: Cassandra) -> None:
    with (
        databases.postgres() as first,
        databases.postgres() as second,
        server.start(f"store.url={first}") as plain,
        server.start(f"store.url={second}") as tiered,
    ):
        Run(plain, tiered).play(server.tier(node, "keep_unused=5s"))


class Run:
    def __init__(self, plain: Chat, tiered: Chat) -> None:
        self.rng = random.Random(SEED)
        self.servers = (plain, tiered)
        self.tiered = tiered
        self.pair = Pair(plain, tiered)
        self.succeeded = {"download": 0}

        archive.write_varied(plain.dir / "archive", self.rng)
        for chat in self.servers:
            chat.load(plain.dir / "archive")

        self.users = {name: self.pair.ok(name, "GET", "/users/@me")["id"] for name in USERS}
        self.guild = f"/guilds/{self.get('/users/@me/guilds')[0]['id']}"
        channels = [channel for channel in self.get(f"{self.guild}/channels") if channel["name"].startswith("channel")]
        (thread,) = self.get(f"/channels/{channels[-1]['id']}/threads/archived/public")["threads"]
        (direct,) = self.get("/users/@me/channels")
        self.direct = direct["id"]
        # Each channel's messages at the last full comparison, newest first. Some have been deleted since.
        self.history: dict[str, list[Message]] = {channel["id"]: [] for channel in [*channels, thread, direct]}
        self.compare_history()

    def play(self, tier: list[str]) -> None:
        without_tier = self.tiered.settings
        self.restart([*without_tier, *tier])
        self.round()
        for _ in range(ROUNDS):
            self.wait_for_mover()
            self.round()

        assert self.tiered.counter("recalled_messages") > 0
        wait_for("unused segments are deleted", lambda: self.tiered.counter("collected_segments") > 0)

        removals = (self.ban, self.erase, self.expire, self.delete_channel)
        for step in (self.import_more, self.split, self.rebuild_search, *removals):
            print(f"seed {SEED}: {step.__name__}", flush=True)
            self.wait_for_mover()
            step()
            self.round()
            self.compare_all()

        self.restart([*self.tiered.settings, "chat.history.move_back=true"])
        self.round()
        wait_for("every message is back in SQL", lambda: self.tiered.moved() == 0)
        self.restart(without_tier)
        self.compare_all()

        assert all(self.succeeded.values()), f"a kind of request never succeeded: {self.succeeded}"
        print(f"seed {SEED}: {self.pair.compared:,} equal responses")
        self.negative_control()

    def restart(self, settings: list[str]) -> None:
        with self.tiered.stopped():
            self.tiered.settings = settings

    def wait_for_mover(self) -> None:
        """Waits until all that may move has moved, in every channel."""
        self.compare_history()
        movable = 0
        for channel, messages in self.history.items():
            kept = NEWEST_IN_DM if channel == self.direct else NEWEST
            movable += sum(not message["pinned"] for message in messages[kept:])
        self.tiered.wait_for_mover(movable)

    def get(self, path: str) -> Any:
        return self.pair.ok("alice", "GET", path)

    def pick(self) -> Message:
        return self.rng.choice(self.rng.choice(list(self.history.values())))

    def round(self) -> None:
        kinds = list(self.writes(self.pick()))
        self.rng.shuffle(kinds)
        for kind in kinds:
            message = self.pick()
            self.send(kind, self.writes(message)[kind])
            self.send("around", self.reads(message)["around"])
            for _ in range(READS_PER_WRITE):
                self.send(*self.rng.choice(list(self.reads(self.pick()).items())))

    def send(self, kind: str, arguments: Request) -> None:
        status, response = self.pair.call(*arguments)
        self.succeeded[kind] = self.succeeded.get(kind, 0) + (status < 300 and response != [])

    def reads(self, message: Message) -> dict[str, Request]:
        channel = f"/channels/{message['channel_id']}"
        page = f"{channel}/messages?limit={self.rng.choice((1, 2, 50, 99, 100))}"
        paths = {cursor: f"{page}&{cursor}={message['id']}" for cursor in ("before", "after", "around")}
        paths |= {
            "newest": page,
            "oldest": f"{page}&after=0",
            "by date": f"{page}&around={archive.snowflake(self.rng.randrange(1, 500) * DAY)}",
            "message": f"{channel}/messages/{message['id']}",
            "reactors": f"{channel}/messages/{message['id']}/reactions/{quote(self.rng.choice(EMOJI))}",
            "pins": f"{channel}/pins",
            "mentions": "/users/@me/mentions",
            "unread": f"/users/@me{self.guild}/read-states",
            "unread in DMs": "/users/@me/read-states",
        }
        user = self.rng.choice(list(self.users))
        return {kind: (user, "GET", path, None) for kind, path in paths.items()}

    def writes(self, message: Message) -> dict[str, Request]:
        user = self.rng.choice(list(self.users))
        channel = f"/channels/{message['channel_id']}"
        path = f"{channel}/messages/{message['id']}"
        reaction = f"{path}/reactions/{quote(self.rng.choice(EMOJI))}"
        content = {"content": archive.text(self.rng)}
        reply = content | {"message_reference": {"message_id": message["id"]}}
        history = self.history[message["channel_id"]]
        pinned = self.rng.choice([other for other in history if other["pinned"]] or history)
        # Discord's API deletes in bulk only what is at most two weeks old.
        recent = [other["id"] for other in self.rng.sample(history[:500], 5)]
        return {
            "send": (user, "POST", f"{channel}/messages", content),
            "reply": (user, "POST", f"{channel}/messages", reply),
            "edit": (message["author"]["username"], "PATCH", path, content),
            "mention": (message["author"]["username"], "PATCH", path, {"content": f"<@{self.users[user]}>"}),
            "delete": ("alice", "DELETE", path, None),
            "bulk delete": ("alice", "POST", f"{channel}/messages/bulk-delete", {"messages": recent}),
            "react": (user, "PUT", f"{reaction}/@me", None),
            "unreact": (user, "DELETE", f"{reaction}/@me", None),
            "clear emoji": ("alice", "DELETE", reaction, None),
            "clear reactions": ("alice", "DELETE", f"{path}/reactions", None),
            "pin": ("alice", "PUT", f"{channel}/pins/{message['id']}", None),
            "unpin": ("alice", "DELETE", f"{channel}/pins/{pinned['id']}", None),
            "thread": (user, "POST", f"{path}/threads", {"name": "aside"}),
            "acknowledge": (user, "POST", f"{path}/ack", {}),
        }

    def compare_history(self) -> None:
        for channel, messages in self.history.items():
            messages.clear()
            cursor = ""
            while page := self.get(f"/channels/{channel}/messages?limit=100{cursor}"):
                messages += page
                cursor = f"&before={page[-1]['id']}"

    def compare_all(self) -> None:
        self.compare_history()
        for channel in self.history:
            self.pair.ok(None, "GET", f"/export/channels/{channel}/messages")
        self.compare_search()
        self.download_files()

    def download_files(self) -> None:
        for channel, messages in self.history.items():
            for message in filter(lambda message: message["attachments"], messages):
                _, text = self.pair.sides[1].call("alice", "GET", f"/channels/{channel}/messages/{message['id']}")
                (path,) = FILE_URL.findall(json.loads(text)["attachments"][0]["url"])
                assert request(self.tiered.port, "GET", path) == (200, "attached")
                self.succeeded["download"] += 1

    def compare_search(self) -> None:
        # The index follows the guild's changes in order, so it is current once it has the last one.
        marker = f"marker{self.pair.compared}"
        self.pair.ok("alice", "POST", f"/channels/{next(iter(self.history))}/messages", {"content": marker})
        search = f"{self.guild}/messages/search"
        self.wait_for_both("alice", f"{search}?content={marker}", lambda found: found.get("total_results") == 1)
        for word in ("anchor", "cafe", "港口", "tide"):
            for order in ("asc", "desc"):
                assert self.get(f"{search}?content={quote(word)}&sort_order={order}")["messages"]

    def wait_for_both(self, user: str | None, path: str, condition: Callable[[Any], bool]) -> None:
        def holds(side: Side) -> bool:
            status, text = side.call(user, "GET", path)
            return status == 200 and condition(json.loads(text))

        wait_for(f"{path} is as expected", lambda: all(map(holds, self.pair.sides)))

    def import_more(self) -> None:
        directory = self.servers[0].dir / "archive"
        archive.write_additions(directory, self.rng)
        for chat in self.servers:
            chat.load(directory)

    def split(self) -> None:
        for chat in self.servers:
            chat.cli("store", "split", "chat")
            chat.cli("store", "split", "chat", "--complete")

    def rebuild_search(self) -> None:
        for chat in self.servers:
            with chat.stopped():
                shutil.rmtree(chat.dir / "seawall-data/chat/search")

    def ban(self) -> None:
        self.pair.ok("alice", "PUT", f"{self.guild}/bans/{self.users.pop('erin')}", {"delete_message_seconds": 7 * DAY})

    def erase(self) -> None:
        user = self.users.pop("carol")
        for side in self.pair.sides:
            assert side.call(None, "DELETE", f"/users/{user}")[0] < 300
        self.wait_for_both(None, f"/deletions/{user}", lambda deletion: deletion["state"] == "done")

    def expire(self) -> None:
        days = 17
        cutoff = int(archive.snowflake(days * DAY))
        self.pair.ok("alice", "PUT", f"{self.guild}/retention", {"days": days})
        for channel in self.history.keys() - {self.direct}:
            self.wait_for_both("alice", f"/channels/{channel}/messages?before={cutoff}", lambda page: not page)

    def delete_channel(self) -> None:
        channel = next(iter(self.history))
        remaining = self.tiered.moved() - sum(not message["pinned"] for message in self.history[channel][NEWEST:])
        self.pair.ok("alice", "DELETE", f"/channels/{channel}")
        del self.history[channel]
        wait_for("the channel's messages have left the tier", lambda: self.tiered.moved() <= remaining)

    def negative_control(self) -> None:
        channel, messages = next(iter(self.history.items()))
        self.pair.sides[1].call("alice", "DELETE", f"/channels/{channel}/messages/{messages[-1]['id']}")
        try:
            self.compare_history()
        except MismatchError:
            return
        raise AssertionError("the comparison missed a message that only one server has")
