"""The Cassandra node and the PostgreSQL server of the checks."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from applications.fixture import free_ports, wait_for

NODE_SCRIPT = Path(__file__).parents[3] / "seawall-rig/src/hosts/cassandra.sh"


@dataclass
class Cassandra:
    address: str
    command: list[str]
    process: contextlib.ExitStack
    pid: int = 0

    def restart(self, yaml: str = "") -> None:
        """Starts the node with more settings, which take precedence."""
        self.process.close()
        self.pid = self.process.enter_context(running([*self.command, yaml], "Startup complete", signal.SIGKILL))


@contextlib.contextmanager
def running(command: list[str], ready_line: str, stop: signal.Signals, user: str | None = None) -> Iterator[int]:
    """Yields the process id once the server has logged `ready_line`."""
    with tempfile.NamedTemporaryFile() as log, subprocess.Popen(command, stderr=log, cwd="/", user=user) as process:

        def is_ready() -> bool:
            text = Path(log.name).read_text(errors="replace")
            assert process.poll() is None, text[-2000:]
            return ready_line in text

        try:
            wait_for(f"the server logs {ready_line!r}", is_ready)
            yield process.pid
        finally:
            process.send_signal(stop)


@contextlib.contextmanager
def cassandra() -> Iterator[Cassandra]:
    cql, gossip = map(str, free_ports(2))
    jars = os.environ["SEAWALL_CASSANDRA_JARS"]
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as process:
        command = ["bash", str(NODE_SCRIPT), jars, directory, "127.0.0.1", cql, gossip, "127.0.0.1", "0"]
        node = Cassandra(f"127.0.0.1:{cql}", command, process)
        node.restart()
        yield node


@contextlib.contextmanager
def postgres() -> Iterator[str]:
    """Yields the URL of an empty database."""
    binary = Path(os.environ["SEAWALL_POSTGRES"])
    (port,) = free_ports(1)
    # PostgreSQL refuses to run as root.
    user = "nobody" if os.getuid() == 0 else None
    with tempfile.TemporaryDirectory() as directory:
        if user:
            shutil.chown(directory, user)
        options = ["--username=seawall", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]
        subprocess.check_output([binary.with_name("initdb"), *options, directory], cwd="/", user=user)

        command = [str(binary), "-D", directory, "-k", directory, "-h", "127.0.0.1", "-p", str(port), "-F"]
        with running(command, "ready to accept connections", signal.SIGQUIT, user):
            yield f"postgres://seawall@127.0.0.1:{port}/postgres"
