"""A chat server, with or without the history tier."""

import contextlib
import http.client
import json
import socket
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from applications.fixture import BINARY, TIMEOUT, free_ports, request, wait_for

from .databases import Cassandra

# Only catches a hang.
BULK_TIMEOUT = 3600
# Longer than the pause between two passes of the mover.
MOVER_IDLE_SECONDS = 2.5
# Shorter than the time after which the server closes an idle connection.
KEEP_ALIVE_SECONDS = 1
RATE_LIMITS = ("global", "messages", "edits", "deletes", "reactions", "changes", "reads")
NO_LIMITS = (
    "chat.shed.steps=[{}]",
    "chat.degradation=chat-manual",
    *(f"chat.rates.{limit}.{setting}" for limit in RATE_LIMITS for setting in ("rate=100000/s", "burst=100000")),
)


def tier(node: Cassandra, *settings: str) -> list[str]:
    """The settings of a tier in a new keyspace, to which messages move after a second."""
    keyspace = [f'nodes=["{node.address}"]', f"keyspace=test_{uuid.uuid4().hex}", "replication_factor=1"]
    return [f"chat.history.{setting}" for setting in [*keyspace, "move_after=1s", *settings]]


class Chat:
    def __init__(self, directory: Path, settings: Iterable[str]) -> None:
        self.dir = directory
        (self.port,) = free_ports(1)
        self.settings = [f"chat.listen=127.0.0.1:{self.port}", *NO_LIMITS, *settings]
        self.connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)
        self.last_used = 0.0
        self.tokens: dict[str, str] = {}
        self.spawn()

    def command(self, *arguments: str) -> list[str]:
        return [BINARY, *arguments, *(f"--set={setting}" for setting in self.settings)]

    def spawn(self) -> None:
        self.process = subprocess.Popen(self.command("up", "chat"), cwd=self.dir, stdout=subprocess.DEVNULL)

    def is_ready(self) -> bool:
        assert self.process.poll() is None, "the server has exited"
        return request(self.port, "GET", "/-/ready")[0] == 200

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        self.connection.close()

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        self.kill()
        yield
        self.spawn()
        wait_for("the server is ready", self.is_ready)

    def cli(self, *arguments: str) -> bytes:
        return subprocess.check_output(self.command(*arguments), cwd=self.dir, timeout=BULK_TIMEOUT)

    def load(self, archive: Path) -> None:
        """Imports an archive, after which its authors can send requests."""
        self.cli("chat", "import", str(archive), "--owner=alice", "--all-public")
        for user in self.ok(None, "GET", "/users"):
            self.tokens[user["username"]] = self.ok(None, "POST", f"/users/{user['id']}/token")["token"]

    def call(self, user: str | None, method: str, path: str, body: object = None) -> tuple[int, str]:
        """Sends a request as `user`, or without one to the operator's API. It never retries."""
        if time.monotonic() - self.last_used > KEEP_ALIVE_SECONDS:
            self.connection.close()
        self.last_used = time.monotonic()

        headers = {"Content-Type": "application/json"}
        if user:
            headers["Authorization"] = self.tokens[user]
        url = f"/api/v10{path}" if user else f"/api/admin{path}"
        self.connection.request(method, url, None if body is None else json.dumps(body).encode(), headers)
        response = self.connection.getresponse()
        text = response.read().decode()
        # The server may close a connection on which it has refused a request without reading the body.
        if response.status >= 400:
            self.connection.close()
        return response.status, text

    def ok(self, user: str | None, method: str, path: str, body: object = None) -> Any:
        status, text = self.call(user, method, path, body)
        assert status < 300, f"{method} {path}: {status} {text}"
        return json.loads(text or "null")

    def moved(self) -> int:
        """The number of messages in the tier."""
        return self.ok(None, "GET", "/history")["messages"]

    def counter(self, name: str) -> int:
        """One of the tier's counters, since the last start."""
        _, text = request(self.port, "GET", "/metrics")
        return int(text.partition(f"\nseawall_chat_history_{name}_total ")[2].split()[0])

    def wait_for_mover(self, at_least: int) -> None:
        """Waits until the tier holds so many messages, and no more are moving."""

        def is_idle() -> bool:
            before = self.moved()
            time.sleep(MOVER_IDLE_SECONDS)
            return self.moved() == before >= at_least

        wait_for(f"{at_least} messages have moved", is_idle)


@contextlib.contextmanager
def start(*settings: str) -> Iterator[Chat]:
    with tempfile.TemporaryDirectory() as directory, socket.socket() as registry:
        # It refuses connections, and keeps chat from joining a registry on the default port.
        registry.bind(("127.0.0.1", 0))
        chat = Chat(Path(directory), [f'discovery.registry=["127.0.0.1:{registry.getsockname()[1]}"]', *settings])
        try:
            wait_for("the server is ready", chat.is_ready)
            yield chat
        finally:
            chat.kill()
