"""A chat server with a guild that a bot owns and a person is in."""

import contextlib
import http.client
import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

# Only catches a hang.
TIMEOUT = 180
BUCKETS = ["global", "messages", "edits", "deletes", "reactions", "changes", "reads"]
SETTINGS = ["shed.steps=[{}]", "degradation=chat-manual", *(f"rates.{bucket}.burst=1000" for bucket in BUCKETS)]


def eventually(what: str, condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if result := condition():
                return result
        time.sleep(0.2)
    raise TimeoutError(what)


class Server:
    def __init__(self, address: str) -> None:
        self.address = address
        eventually("the server is ready", lambda: self.request("", "GET", "/-/ready")[0] == 200)

        self.bot = self.cli("bot", "create", "tested")
        self.person = self.cli("user", "create", "alice")
        self.guild = self.cli("guild", "create", "Harbour", "--owner", "tested")
        self.channel = self.guild["channels"][0]["id"]
        self.cli("guild", "add", self.guild["id"], "alice")

    def cli(self, *arguments: str) -> Any:
        command = [os.environ["SEAWALL_BINARY"], "chat", "--addr", self.address, "--json", *arguments]
        return json.loads(subprocess.check_output(command, timeout=TIMEOUT) or "null")

    def request(
        self, token: str, method: str, path: str, body: str = "", kind: str = "application/json"
    ) -> tuple[int, Any]:
        """Returns the status, and the body as JSON or text."""
        headers = {"Content-Type": kind, "X-GitHub-Event": "ping"} | ({"Authorization": token} if token else {})
        with contextlib.closing(http.client.HTTPConnection(self.address, timeout=TIMEOUT)) as connection:
            connection.request(method, path, body.encode(), headers)
            response = connection.getresponse()
            text = response.read().decode()
        return response.status, json.loads(text) if "json" in response.getheader("Content-Type", "") else text

    def as_person(self, method: str, path: str, body: Any = None) -> Any:
        status, result = self.request(self.person["token"], method, f"/api/v10{path}", json.dumps(body) if body else "")
        assert status < 300, (method, path, result)
        return result

    def interact(self, kind: int, data: Any, message: str | None = None) -> str:
        place = {"application_id": self.bot["user"]["id"], "channel_id": self.channel, "message_id": message}
        return self.as_person("POST", "/interactions", {"type": kind, "data": data, **place})["id"]


@contextlib.contextmanager
def running(command: list[str], **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


@contextlib.contextmanager
def start() -> Iterator[Server]:
    with tempfile.TemporaryDirectory() as data, socket.socket() as no_registry:
        # Refuses connections. By default the server would join a registry that runs on this machine.
        no_registry.bind(("127.0.0.1", 0))
        address = free_address()
        settings = [f"--set=chat.{setting}" for setting in [f"listen={address}", *SETTINGS]]
        settings.append(f'--set=discovery.registry=["127.0.0.1:{no_registry.getsockname()[1]}"]')

        command = [os.environ["SEAWALL_BINARY"], "up", "chat", "--data", data, *settings]
        with running(command, cwd=data, stdout=subprocess.DEVNULL):
            yield Server(address)
