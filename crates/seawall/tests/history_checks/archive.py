"""Writes history in DiscordChatExporter's format. Only an import can create messages that are years old."""

import json
import random
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

USERS = ("alice", "bob", "carol", "dave", "erin")
EMOJI = ("⚓", "👍")
WORDS = ("anchor", "buoy", "café", "dock", "ebb", "ferry", "gull", "港口", '"quoted"', "two\nlines", "it's", "🌊")
DAY = 86400
DISCORD_EPOCH = 1_420_070_400
NOW = int(time.time())

Message = dict[str, Any]


def snowflake(age: int) -> str:
    """The id of something that is `age` seconds old."""
    return str((NOW - age - DISCORD_EPOCH) * 1000 << 22)


def user(name: str) -> dict[str, str]:
    return {"id": str(USERS.index(name) + 1), "name": name, "nickname": name, "discriminator": "0000"}


def text(rng: random.Random) -> str:
    return " ".join([*rng.choices(WORDS, k=rng.randint(1, 12)), f"n{rng.randrange(10**6)}"])


def message(rng: random.Random, age: int, authors: Sequence[str] = USERS) -> Message:
    return {"id": snowflake(age), "type": "Default", "author": user(rng.choice(authors)), "content": text(rng)}


def write_channel(
    directory: Path, name: str, channel: str, messages: list[Message], kind: str = "GuildTextChat", parent: str = "1"
) -> None:
    header = {"id": channel, "type": kind, "name": name, "categoryId": parent, "category": "Deck"}
    guild = {"id": "0", "name": "Direct Messages"} if kind == "DirectTextChat" else {"id": "7", "name": "Harbour"}
    directory.mkdir(exist_ok=True)
    (directory / f"{name}.json").write_text(json.dumps({"guild": guild, "channel": header, "messages": messages}))


def write_varied(directory: Path, rng: random.Random) -> None:
    """Three channels, a thread and a DM, with every kind of message."""
    for number in range(3):
        channel = snowflake(1000 * DAY - number)
        messages = varied(rng, number, 30, USERS)
        write_channel(directory, f"channel{number}", channel, messages)

    write_channel(directory, "thread", messages[0]["id"], varied(rng, 3, 12, USERS), "GuildPublicThread", channel)
    write_channel(directory, "direct", snowflake(999 * DAY), varied(rng, 4, 18, ("alice", "carol")), "DirectTextChat")
    (directory / "notes.txt").write_text("attached")


def write_additions(directory: Path, rng: random.Random) -> None:
    """Messages that belong between those of `write_varied`, in its first channel."""
    messages = [message(rng, day * DAY + DAY // 2 - 21) for day in reversed(range(30))]
    write_channel(directory, "additions", snowflake(1000 * DAY), messages)


def varied(rng: random.Random, number: int, days: int, authors: Sequence[str]) -> list[Message]:
    """40 messages a day, with a year of silence after the oldest third.

    Each age is hours away from a whole number of days, so two servers agree on what a period of days covers.
    """
    messages: list[Message] = []
    # The last author writes so much that a ban deletes more than one batch.
    writers = [*authors, *[authors[-1]] * (len(authors) - 2)]
    for day in reversed(range(days)):
        age = (day + (365 if day >= days * 2 // 3 else 0)) * DAY + DAY // 2 - number * 100
        for second in range(40):
            messages.append(message(rng, age - 2 * second, writers) | extras(rng, messages, authors))
    return messages


def extras(rng: random.Random, earlier: list[Message], authors: Sequence[str]) -> Message:
    if not earlier:
        return {}
    name = rng.choice(authors)
    reactors = [user(reactor) for reactor in rng.sample(authors, 2)]
    chances: list[tuple[float, Message]] = [
        (0.1, {"type": "Reply", "reference": {"messageId": rng.choice(earlier)["id"]}}),
        (0.2, {"reactions": [{"emoji": {"name": rng.choice(EMOJI)}, "users": reactors}]}),
        (0.03, {"content": f"@{name} {text(rng)}", "mentions": [user(name)]}),
        (0.03, {"embeds": [{"title": "tide", "description": text(rng)}]}),
        (0.005, {"attachments": [{"url": "notes.txt", "fileName": "notes.txt", "fileSizeBytes": 8}]}),
        (0.005, {"isPinned": True}),
    ]
    return {key: value for chance, fields in chances if rng.random() < chance for key, value in fields.items()}
