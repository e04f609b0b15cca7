"""Real servers behind Seawall, nginx and HAProxy. Seawall may have no more errors than the better of the other two."""

import collections
import contextlib
import getpass
import os
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fixture import TIMEOUT, free_ports, request, wait_for
from proxies import Protocol, haproxy, nginx, running, seawall

HERE = Path(__file__).resolve().parent


def run(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT).stdout


def http_errors(port: int) -> list[str]:
    """Sends POSTs, which cannot be retried: a steady load, and then a burst that overflows a listen queue."""
    responses = []
    for path, count, concurrency in [("/", 2000, 8), ("/slow", 300, 300)]:
        with ThreadPoolExecutor(concurrency) as pool:
            responses += [pool.submit(request, port, "POST", path, "body") for _ in range(count)]
    return [str(response.result()) for response in responses if response.result() != (200, "body")]


def grpc_errors(port: int) -> list[str]:
    return run("./peer", "call", f"127.0.0.1:{port}").splitlines()


def login_errors(port: int) -> list[str]:
    command = ["mariadb", "--no-defaults", "-h127.0.0.1", f"-P{port}", "-uapp", "-psecret", "-eSELECT 1"]
    results = [subprocess.run(command, check=False, capture_output=True, text=True, timeout=TIMEOUT) for _ in range(20)]
    return [result.stderr for result in results if result.returncode]


def sql(statement: str) -> str:
    return run("mariadb", "--no-defaults", "--socket=db/socket", "-uroot", "-Ne", statement)


def aborted_connections() -> str:
    """MariaDB blocks a host for these, but never the loopback address, so the test counts them."""
    return sql("SHOW GLOBAL STATUS LIKE 'Aborted%'")


class Backends(unittest.TestCase):
    def setUp(self) -> None:
        self.enterContext(contextlib.chdir(self.enterContext(tempfile.TemporaryDirectory())))
        [self.backend] = free_ports(1)
        self.address = f"127.0.0.1:{self.backend}"

    def start(self, *command: str) -> None:
        self.enterContext(running(list(command), self.backend))

    def compare(self, protocol: Protocol, load: Callable[[int], list[str]]) -> None:
        errors = {}
        for proxy in [nginx, haproxy, seawall]:
            [port] = free_ports(1)
            with running(proxy(protocol, port, self.backend), port):
                errors[proxy.__name__] = collections.Counter(load(port))

        totals = {name: found.total() for name, found in errors.items()}
        print(f"errors: {totals}", flush=True)
        best = min(totals["nginx"], totals["haproxy"])
        assert best < 20, f"the backend itself fails: {errors}"
        assert totals["seawall"] <= best, errors

    def test_uwsgi(self) -> None:
        self.start("uwsgi_python3", f"--http-socket={self.address}", "--workers=4", f"--wsgi-file={HERE}/wsgi/echo.py")
        self.compare("http", http_errors)

    def test_gunicorn(self) -> None:
        self.start("gunicorn", f"--bind={self.address}", "--workers=4", f"--pythonpath={HERE}/wsgi", "echo")
        self.compare("http", http_errors)

    def test_grpc(self) -> None:
        subprocess.run(["go", "build", "-buildvcs=false", "-o", Path("peer").resolve()], cwd=HERE / "grpc", check=True)
        self.start("./peer", "serve", self.address)
        self.compare("grpc", grpc_errors)

    def test_mariadb(self) -> None:
        options = ["--no-defaults", f"--datadir={Path('db').resolve()}", f"--user={getpass.getuser()}"]
        run("mariadb-install-db", *options, "--skip-test-db", "--auth-root-authentication-method=normal")
        self.start("mariadbd", *options, "--socket=socket", "--bind-address=127.0.0.1", f"--port={self.backend}")
        wait_for("MariaDB has its socket", Path("db/socket").exists)
        sql("CREATE USER app IDENTIFIED BY 'secret', probe")
        self.compare("tcp", login_errors)

        for probe in ["", 'probe = { kind = "mysql", user = "probe" }']:
            [port] = free_ports(1)
            with running(seawall("tcp", port, self.backend, probe), port):
                assert not login_errors(port), probe
                before = aborted_connections()
                time.sleep(5)
                assert not login_errors(port), probe
                assert aborted_connections() == before, probe


if __name__ == "__main__":
    os.environ["PYTHONDONTWRITEBYTECODE"] = "1"
    unittest.main(verbosity=2)
