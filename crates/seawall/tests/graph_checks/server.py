"""A graph with two shards, so that inverses and unique values cross them."""

import contextlib
import json
import os
import socket
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

import redis
from applications.fixture import BINARY, TIMEOUT, free_ports, request, wait_for
from redis.backoff import NoBackoff
from redis.retry import Retry

# Only catches a hang.
BULK_TIMEOUT = 3600


class Graph:
    def __init__(self, directory: Path, registry_port: int, settings: Iterable[str]) -> None:
        self.dir = directory
        self.port, self.resp_port = free_ports(2)
        listeners = [f"listen=127.0.0.1:{self.port}", f"resp_listen=127.0.0.1:{self.resp_port}"]
        self.flags = [f"--set=graph.{setting}" for setting in [*listeners, "shards=2", "shed.steps=[{}]", *settings]]
        self.flags.append(f'--set=discovery.registry=["127.0.0.1:{registry_port}"]')

        # A retry would hide a failed request.
        retry = Retry(NoBackoff(), 0)
        self.client = redis.Redis("127.0.0.1", self.resp_port, protocol=3, socket_timeout=TIMEOUT, retry=retry)
        self.call = self.client.execute_command
        self.spawn()

    def spawn(self) -> None:
        command = [BINARY, "up", "graph", "--data=data", *self.flags]
        self.process = subprocess.Popen(command, cwd=self.dir, stdout=subprocess.DEVNULL)

    def is_ready(self) -> bool:
        assert self.process.poll() is None, "the server has exited"
        return request(self.port, "GET", "/-/ready")[0] == 200

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        self.client.close()

    def kill_and_restart(self) -> None:
        self.kill()
        self.spawn()
        wait_for("the server is ready", self.is_ready)

    def cli(self, *arguments: str) -> bytes:
        command = [BINARY, "graph", f"--addr=127.0.0.1:{self.port}", *arguments]
        return subprocess.check_output(command, cwd=self.dir, timeout=BULK_TIMEOUT)

    def load(self, lines: Iterable[object]) -> None:
        with (self.dir / "import.ndjson").open("w") as file:
            file.writelines(f"{json.dumps(line)}\n" for line in lines)
        self.cli("import", "import.ndjson")

    def cpu_seconds(self) -> float:
        user, system = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


@contextlib.contextmanager
def start(*settings: str) -> Iterator[Graph]:
    with tempfile.TemporaryDirectory() as directory, socket.socket() as registry:
        # It refuses connections, and keeps the graph from joining a registry on the default port.
        registry.bind(("127.0.0.1", 0))
        graph = Graph(Path(directory), registry.getsockname()[1], settings)
        try:
            wait_for("the server is ready", graph.is_ready)
            yield graph
        finally:
            graph.kill()
