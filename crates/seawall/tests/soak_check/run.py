"""`cargo xtask verify soak`: three hosts under a steady load must level off. Needs root.

An argument of 2 or more replaces the 120 minutes, to try the load; a shorter run ends before the gauges are level.
"""

import asyncio
import contextlib
import functools
import json
import os
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

from registry_clients.fixture import HOSTS

from . import gauges, warm_up
from .client import Client
from .cluster import Cluster
from .load import TIMEOUT, Load

MINUTES = 120
SAMPLE_SECONDS = 30
RELOAD_SECONDS = 60
LISTENERS = 6
# Only catches a hang.
WARM_UP_TIMEOUT = 30 * 60
ISOLATED = "--isolated"


class Soak:
    def __init__(self, minutes: int) -> None:
        self.cluster = Cluster()
        self.tls = ssl.create_default_context(cafile="cluster/ca.pem")
        self.load = Load()
        self.seconds = minutes * 60
        self.end = 0.0
        self.samples: list[gauges.Sample] = []
        self.errors = 0

    @contextlib.contextmanager
    def counting_errors(self, name: str) -> Iterator[None]:
        """An error fails the check only at its end, so that the gauges are still judged."""
        try:
            yield
        except Exception as error:  # noqa: BLE001
            self.errors += 1
            print(f"{time.strftime('%T')} {name}: {error!r}")

    async def every(self, seconds: float, name: str, action: Callable[[], Awaitable[None]]) -> None:
        runs = 0
        while (start := time.monotonic()) < self.end:
            with self.counting_errors(name):
                await action()
                runs += 1
            await asyncio.sleep(min(start + seconds, self.end) - time.monotonic())

        with self.counting_errors(name):
            assert runs >= self.seconds / seconds / 2, f"only {runs} runs, fewer than half of those planned"

    async def visit(self, action: Callable[[Client], Awaitable[None]], timeout: float | None = TIMEOUT) -> None:
        client = Client(self.load.rng.choice(list(HOSTS)), self.tls, self.cluster.token)
        async with client.session, asyncio.timeout(timeout):
            await action(client)

    async def listen(self, client: Client) -> None:
        with self.counting_errors("listen"):
            await self.load.listen(client, self.load.rng.choice(self.load.users))

    def sample(self) -> None:
        self.samples.append(gauges.sample(self.cluster))
        with Path("samples.jsonl").open("a") as file:
            print(json.dumps(self.samples[-1]), file=file)

    async def reload(self) -> None:
        self.cluster.reload()

    async def run(self) -> None:
        await self.visit(self.load.set_up)
        await self.visit(functools.partial(warm_up.fill_tables, self.load.users), WARM_UP_TIMEOUT)
        print(f"{time.strftime('%T')} the warm-up has ended, after {Client.requests} HTTP requests")

        self.end = time.monotonic() + self.seconds
        listeners = [asyncio.create_task(self.visit(self.listen, None)) for _ in range(LISTENERS)]
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.every(SAMPLE_SECONDS, "sample", lambda: asyncio.to_thread(self.sample)))
            tasks.create_task(self.every(RELOAD_SECONDS, "reload", self.reload))
            for action, seconds in self.load.visits().items():
                tasks.create_task(self.every(seconds, action.__name__, functools.partial(self.visit, action)))
        for listener in listeners:
            listener.cancel()


def soak(minutes: int) -> None:
    run = Soak(minutes)
    asyncio.run(run.run())

    failed = gauges.judge(run.samples)
    print(f"{Client.requests} HTTP requests")
    if run.errors:
        failed.append(f"{run.errors} errors")
    if not run.cluster.is_healthy():
        failed.append("`seawall status` fails")
    sys.exit("\n".join(failed) or None)


def main(minutes: str = str(MINUTES)) -> None:
    directory = Path(tempfile.mkdtemp(prefix="soak-"))
    # For the user postgres.
    directory.chmod(0o711)
    print(f"the logs and samples are in {directory}, and are kept if the check fails", flush=True)

    environment = {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": os.pathsep.join(os.path.abspath(path) for path in os.environ["PYTHONPATH"].split(os.pathsep)),
        "SEAWALL_BINARY": os.path.abspath(os.environ["SEAWALL_BINARY"]),
    }
    unshare = ["setpriv", "--pdeathsig=KILL", "unshare", "--ipc", "--net", "--pid", "--mount-proc", "--kill-child"]
    command = [*unshare, sys.executable, "-Bum", __spec__.name, ISOLATED, minutes]
    if subprocess.run(command, cwd=directory, env=environment, check=False).returncode != 0:
        sys.exit(1)
    shutil.rmtree(directory)


if __name__ == "__main__":
    if sys.argv[1:2] == [ISOLATED]:
        soak(int(sys.argv[2]))
    else:
        main(*sys.argv[1:])
