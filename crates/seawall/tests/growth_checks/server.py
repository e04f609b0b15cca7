"""One system on a store of its own, and the CPU time of both."""

import contextlib
import http.client
import json
import os
import shutil
import socket
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from applications.fixture import BINARY, TIMEOUT, free_ports, request, wait_for

# Only catches a hang.
BULK_TIMEOUT = 3600


class Server:
    def __init__(self, system: str, directory: Path, port: int, pid: int, database: str) -> None:
        self.system = system
        self.dir = directory
        self.port = port
        self.pid = pid
        self.database = database
        self.headers = {"Content-Type": "application/json"}
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)

    def call(self, path: str, body: object = None) -> Any:
        self.connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, self.headers)
        response = self.connection.getresponse()
        text = response.read()
        assert response.status < 300, f"{path}: {response.status} {text!r}"
        return json.loads(text)

    def cli(self, *arguments: str) -> str:
        command = [BINARY, self.system, f"--addr=127.0.0.1:{self.port}", *arguments]
        return subprocess.check_output(command, cwd=self.dir, timeout=BULK_TIMEOUT, text=True)

    def sql(self, statement: str) -> list[int]:
        """Runs on the first shard."""
        if not self.database:
            with contextlib.closing(sqlite3.connect(next(self.dir.rglob(f"{self.system}-0.db")))) as file:
                return [row[0] for row in file.execute(statement)]

        command = ["psql", "-XAtq", self.database, "-c", f"SET search_path = {self.system}_0", "-c", statement]
        return [int(line) for line in subprocess.check_output(command).split()]

    def cpu_seconds(self) -> dict[int, float]:
        """By process, because database connections come and go."""
        clients = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
        seconds = {}
        for pid in [self.pid, *(self.sql(clients) if self.database else [])]:
            with contextlib.suppress(OSError):
                # What clock_getcpuclockid returns on Linux. /proc has only hundredths of a second.
                seconds[pid] = time.clock_gettime(~pid << 3 | 2)
        return seconds


@contextlib.contextmanager
def postgres() -> Iterator[str]:
    program = shutil.which("pg_ctl") or max(Path("/usr/lib/postgresql").glob("*/bin/pg_ctl"))
    user = "nobody" if os.geteuid() == 0 else None
    (port,) = free_ports(1)

    with tempfile.TemporaryDirectory() as directory:

        def control(*arguments: str) -> None:
            subprocess.run([program, "-s", "-D", "data", *arguments], cwd=directory, user=user, check=True)

        if user:
            shutil.chown(directory, user)
        control("init", "-o", "-N -A trust -E UTF8 -U postgres")
        control("start", "-l", "log", "-o", f"-h 127.0.0.1 -p {port} -k {directory}")
        try:
            yield f"postgres://postgres@127.0.0.1:{port}/postgres"
        finally:
            control("stop", "-m", "immediate")


@contextlib.contextmanager
def start(system: str, engine: str, settings: Iterable[str]) -> Iterator[Server]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        database = stack.enter_context(postgres()) if engine == "postgres" else ""
        # It refuses connections, and keeps the system from joining a registry on the default port.
        registry = stack.enter_context(socket.socket())
        registry.bind(("127.0.0.1", 0))

        (port,) = free_ports(1)
        flags = [f"--set={system}.{key}" for key in [f"listen=127.0.0.1:{port}", "shed.steps=[{}]", *settings]]
        flags.append(f'--set=discovery.registry=["127.0.0.1:{registry.getsockname()[1]}"]')
        if database:
            flags.append(f'--set=store.url=["{database}"]')

        command = [BINARY, "up", system, "--data=data", *flags]
        process = stack.enter_context(subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL))
        stack.callback(process.kill)

        def is_ready() -> bool:
            assert process.poll() is None, "the server has exited"
            return request(port, "GET", "/-/ready")[0] == 200

        wait_for("the server is ready", is_ready)
        yield Server(system, directory, port, process.pid, database)
