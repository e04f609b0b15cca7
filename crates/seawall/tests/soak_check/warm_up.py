"""Fills the tables in memory whose limits have no setting.

The steady load would take hours to fill them, and until then their growth could not be told from a leak.
"""

import asyncio
from collections.abc import Awaitable, Callable

from registry_clients.fixture import HUB

from .client import Client
from .load import User, unique

# The registry's limit for each of deleted keys, sessions and services.
TOMBSTONES = 10_000
# The feed's limit of tracked changes of the graph.
CHANGES = 32_768
# The feed must read a batch before it leaves the graph's log of 1,024 changes.
TRANSACTIONS_PER_BATCH = 8
OBJECTS_PER_TRANSACTION = 64
CONNECTIONS = 16


async def repeat(times: int, action: Callable[[Client], Awaitable[None]], client: Client) -> None:
    remaining = iter(range(times))

    async def work() -> None:
        for _ in remaining:
            await action(client)

    async with asyncio.TaskGroup() as tasks:
        for _ in range(CONNECTIONS):
            tasks.create_task(work())


async def leave_tombstones(client: Client) -> None:
    name = unique()
    session = (await client.call("registry", "PUT /v1/session/create", {"Behavior": "delete", "LockDelay": "0s"}))["ID"]
    assert await client.call("registry", f"PUT /v1/kv/soak/{name}?acquire={session}") is True
    await client.call("registry", f"PUT /v1/session/destroy/{session}")

    await client.call("registry", "PUT /v1/agent/service/register", {"Name": name, "Address": HUB, "Port": 1})
    await client.call("registry", f"PUT /v1/agent/service/deregister/{name}")


async def add_objects(client: Client) -> None:
    operations = [{"op": "add_object", "type": "user", "fields": {"name": unique()}}] * OBJECTS_PER_TRANSACTION
    await client.call("graph", "POST /v1/transactions", {"operations": operations})


async def fill_tables(users: list[User], client: Client) -> None:
    await repeat(TOMBSTONES, leave_tombstones, client)

    for user in users:
        await client.call("feed", "POST /api/v1/posts", {"text": unique()}, user.feed)
    for _ in range(CHANGES // (TRANSACTIONS_PER_BATCH * OBJECTS_PER_TRANSACTION)):
        await repeat(TRANSACTIONS_PER_BATCH, add_objects, client)
        # A process asks for the changes when it serves a page with posts, and each serves some of the users.
        await asyncio.gather(*(client.call("feed", "GET /api/v1/home", token=user.feed) for user in users))
