"""What the users do. Each visit has new connections and new names, and deletes what it creates."""

import asyncio
import contextlib
import random
import uuid
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import aiohttp
from registry_clients.fixture import HUB

from .client import PORT, Client
from .cluster import DOMAIN

USERS = 24
FOLLOWS = 4
RESP_PORT = 6380
MESSAGES_PER_HEARTBEAT = 10
# Only catches a hang.
TIMEOUT = 120
# Discord's gateway opcodes, and the intents GUILDS, GUILD_PRESENCES and GUILD_MESSAGES.
DISPATCH, HEARTBEAT, IDENTIFY, RESUME, HEARTBEAT_ACK = 0, 1, 2, 6, 11
INTENTS = 1 | 1 << 8 | 1 << 9


class User(NamedTuple):
    chat_id: str
    chat: str
    feed_id: str
    feed: str


def unique() -> str:
    return f"s{uuid.uuid4().hex[:16]}"


class Load:
    def __init__(self) -> None:
        self.rng = random.Random(1)
        self.users: list[User] = []
        self.guild = ""
        self.channel = ""

    async def create_user(self, client: Client) -> User:
        name = unique()
        chat = await client.call("chat", "POST /api/admin/users", {"username": name, "bot": True})
        feed = await client.call("feed", "POST /api/v1/operator/users", {"handle": name, "name": name})
        user = User(chat["user"]["id"], f"Bot {chat['token']}", feed["user"]["id"], f"Bearer {feed['token']}")

        if self.guild:
            await client.call("chat", f"PUT /api/admin/guilds/{self.guild}/members/{user.chat_id}")
        for other in self.rng.sample(self.users, min(FOLLOWS, len(self.users))):
            await client.call("feed", f"PUT /api/v1/users/{other.feed_id}/follow", token=user.feed)
        return user

    async def set_up(self, client: Client) -> None:
        self.users.append(owner := await self.create_user(client))
        guild = await client.call("chat", "POST /api/admin/guilds", {"name": "Soak", "owner_id": owner.chat_id})
        self.guild, self.channel = guild["id"], guild["channels"][0]["id"]
        while len(self.users) < USERS:
            self.users.append(await self.create_user(client))

    def visits(self) -> dict[Callable[[Client], Awaitable[None]], float]:
        """With the seconds between their starts."""
        frequent = [self.links, self.graph, self.resp, self.keys, self.chat, self.feed]
        rarer = [self.services, self.gateway, self.events, self.abandoned]
        return dict.fromkeys(frequent, 1) | dict.fromkeys(rarer, 3) | {self.monitoring: 5, self.accounts: 30}

    async def links(self, client: Client) -> None:
        code = (await client.call("links", "POST /api/v1/links", {"url": f"https://example.org/{unique()}"}))["code"]
        for _ in range(5):
            await client.call("links", f"GET /{code}", status=302)
        await client.call("links", f"PATCH /api/v1/links/{code}", {"url": f"https://example.org/{unique()}"})
        await client.call("links", f"GET /api/v1/links/{code}/stats")
        await client.call("links", f"GET /{unique()}", status=404)
        await client.call("links", f"DELETE /api/v1/links/{code}")

    async def graph(self, client: Client) -> None:
        body = {"type": "user", "fields": {"name": unique()}}
        one, other = [(await client.call("graph", "POST /v1/objects", body))["id"] for _ in range(2)]
        await client.call("graph", f"PUT /v1/assocs/{one}/follows/{other}", {})
        await client.call("graph", f"PATCH /v1/objects/{one}", {"set": {"name": unique()}})
        for path in (f"objects/{one}", f"assocs/{one}/follows", f"assocs/{one}/follows/count"):
            await client.call("graph", f"GET /v1/{path}")
        for number in (one, other):
            await client.call("graph", f"DELETE /v1/objects/{number}?cascade=true")

    async def resp(self, client: Client) -> None:
        name = "peer.seawall.internal"
        reader, writer = await asyncio.open_connection(client.host, RESP_PORT, ssl=client.tls, server_hostname=name)
        with contextlib.closing(writer):
            missing = self.rng.randrange(1, 1 << 30)
            writer.write(f"AUTH {client.admin.split()[1]}\r\nOBJ.GET {missing}\r\n".encode())
            replies = [await reader.readline(), await reader.readline()]
            assert not any(reply[:1] in b"-" for reply in replies), replies

    async def keys(self, client: Client) -> None:
        key = f"/v1/kv/soak/{unique()}"
        session = (await client.call("registry", "PUT /v1/session/create", {"TTL": "30s"}))["ID"]
        assert await client.call("registry", f"PUT {key}?acquire={session}", unique()) is True
        (entry,) = await client.call("registry", f"GET {key}?consistent")
        await client.call("registry", f"GET {key}?index={entry['ModifyIndex']}&wait=100ms")
        await client.call("registry", f"DELETE {key}")
        # The other sessions expire.
        if self.rng.random() < 0.5:
            await client.call("registry", f"PUT /v1/session/destroy/{session}")

    async def services(self, client: Client) -> None:
        name = unique()
        service = {"Name": name, "Address": HUB, "Port": 1, "Check": {"TTL": "30s"}}
        await client.call("registry", "PUT /v1/agent/service/register", service)
        await client.call("registry", f"PUT /v1/agent/check/pass/service:{name}")
        await client.call("registry", f"GET /v1/health/service/{name}")
        await client.call("registry", f"PUT /v1/agent/service/deregister/{name}")

    async def chat(self, client: Client) -> None:
        author, reader = self.rng.sample(self.users, 2)
        messages = f"/api/v10/channels/{self.channel}/messages"
        word = unique()
        form = aiohttp.FormData({"content": f"{word} <@{reader.chat_id}>"}, default_to_multipart=True)
        if self.rng.random() < 0.1:
            form.add_field("files[0]", word.encode(), filename="note.txt")

        await client.call("chat", f"POST /api/v10/channels/{self.channel}/typing", token=author.chat)
        message = (await client.call("chat", f"POST {messages}", token=author.chat, data=form))["id"]
        await client.call("chat", f"PATCH {messages}/{message}", {"content": unique()}, author.chat)
        await client.call("chat", f"PUT {messages}/{message}/reactions/👍/@me", token=reader.chat)
        await client.call("chat", f"GET {messages}", token=reader.chat)
        await client.call("chat", f"GET /api/v10/guilds/{self.guild}/messages/search?content={word}", token=reader.chat)
        await client.call("chat", f"DELETE {messages}/{message}", token=author.chat)

    async def connect(self, client: Client, opcode: int, data: dict[str, Any]) -> aiohttp.ClientWebSocketResponse:
        socket = await client.session.ws_connect(**client.target("chat", "/?v=10&encoding=json"))
        await socket.receive_json()
        await socket.send_json({"op": opcode, "d": data})
        return socket

    async def identify(self, client: Client, token: str) -> tuple[aiohttp.ClientWebSocketResponse, dict[str, Any]]:
        socket = await self.connect(client, IDENTIFY, {"token": token, "intents": INTENTS, "properties": {}})
        ready = await socket.receive_json()
        assert ready["t"] == "READY", ready
        guild = await socket.receive_json()
        assert guild["t"] == "GUILD_CREATE", guild
        return socket, {"token": token, "session_id": ready["d"]["session_id"], "seq": guild["s"]}

    async def gateway(self, client: Client) -> None:
        """Loses its connection and resumes. Then it logs out, or leaves the session to expire."""
        socket, session = await self.identify(client, self.rng.choice(self.users).chat)
        await socket.close(code=4000)
        socket = await self.connect(client, RESUME, session)
        while (event := await socket.receive_json())["t"] != "RESUMED":
            assert event["op"] == DISPATCH, event
        await socket.close(code=self.rng.choice([1000, 1000, 4000]))

    async def listen(self, client: Client, user: User) -> None:
        """One gateway connection for the whole run."""
        socket, session = await self.identify(client, user.chat)
        while True:
            await socket.send_json({"op": HEARTBEAT, "d": session["seq"]})
            async with asyncio.timeout(TIMEOUT):
                for _ in range(MESSAGES_PER_HEARTBEAT):
                    while (event := await socket.receive_json())["t"] != "MESSAGE_CREATE":
                        assert event["op"] in (DISPATCH, HEARTBEAT, HEARTBEAT_ACK), event
                    session["seq"] = event["s"]

    async def feed(self, client: Client) -> None:
        author, reader = self.rng.sample(self.users, 2)
        created = await client.call("feed", "POST /api/v1/posts", {"text": unique()}, author.feed)
        post = f"/api/v1/posts/{created['id']}"
        await client.call("feed", "GET /api/v1/home", token=reader.feed)
        await client.call("feed", f"PUT {post}/reaction", {"reaction": "like"}, reader.feed)
        await client.call("feed", f"POST {post}/comments", {"text": unique()}, reader.feed)
        await client.call("feed", "GET /api/v1/notifications", token=author.feed)
        await client.call("feed", f"DELETE {post}", token=author.feed)

    async def events(self, client: Client) -> None:
        async with client.open("feed", "GET /api/v1/events", self.rng.choice(self.users).feed) as stream:
            assert b"here" in await stream.content.readuntil(b"data:")
            await asyncio.sleep(2)

    async def abandoned(self, client: Client) -> None:
        """Leaves in the middle of a blocking query, and of a request's body."""
        # The key exists, because the index of a missing one grows whenever the registry evicts a tombstone.
        key = f"/v1/kv/{unique()}"
        await client.call("registry", f"PUT {key}", unique())
        (entry,) = await client.call("registry", f"GET {key}")

        host = f"Host: registry.{DOMAIN}\r\nAuthorization: {client.admin}"
        for request in (
            f"GET {key}?index={entry['ModifyIndex']}&wait=10m HTTP/1.1\r\n{host}\r\n\r\n",
            f"PUT {key} HTTP/1.1\r\n{host}\r\nContent-Length: 100\r\n\r\npart",
        ):
            name = f"registry.{DOMAIN}"
            reader, writer = await asyncio.open_connection(client.host, PORT, ssl=client.tls, server_hostname=name)
            writer.write(request.encode())
            with contextlib.suppress(TimeoutError):
                early = await asyncio.wait_for(reader.readline(), 0.5)
                raise AssertionError(f"the request did not wait: {early!r}")
            writer.transport.abort()
        await client.call("registry", f"DELETE {key}")

    async def monitoring(self, client: Client) -> None:
        await client.call("operator", "GET /v1/cluster")

    async def accounts(self, client: Client) -> None:
        """A user joins, writes in a thread and in the feed, and is erased."""
        user = await self.create_user(client)
        body = {"name": unique(), "type": 11}
        thread = (await client.call("chat", f"POST /api/v10/channels/{self.channel}/threads", body, user.chat))["id"]
        await client.call("chat", f"POST /api/v10/channels/{thread}/messages", {"content": unique()}, user.chat)
        await client.call("feed", "POST /api/v1/posts", {"text": unique()}, user.feed)
        await client.call("chat", f"DELETE /api/v10/channels/{thread}", token=self.users[0].chat)
        await client.call("chat", f"DELETE /api/admin/users/{user.chat_id}")
        await client.call("feed", f"DELETE /api/v1/operator/users/{user.feed_id}")
