"""Hosts, processes and HTTP requests. A check has its own namespaces, so every program keeps its default ports."""

import contextlib
import http.client
import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

# The address of the check itself on the hosts' network.
HUB = "10.77.0.254"
HOSTS = {f"host-{number}": f"10.77.0.{number}" for number in (1, 2, 3)}
# Only catches a hang. Eureka's default leases and caches add up to five minutes.
TIMEOUT = 420


def run(*command: str) -> str:
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert result.returncode == 0, f"{command}: exit code {result.returncode}\n{result.stdout}{result.stderr}"
    return result.stdout.strip()


def ip(arguments: str) -> None:
    run("ip", *arguments.split())


def create_network() -> None:
    assert os.getpid() == 1, "these changes belong in a check's own namespaces"
    Path("hosts").write_text(
        f"127.0.0.1 localhost {os.uname().nodename}\n{HUB} hub\n"
        + "".join(f"{address} {host}\n" for host, address in HOSTS.items())
    )
    run("mount", "--bind", "hosts", "/etc/hosts")
    run("mount", "-t", "tmpfs", "tmpfs", "/run")

    ip("link set lo up")
    ip("link add hub up type bridge")
    ip(f"address add {HUB}/24 dev hub")
    for host, address in HOSTS.items():
        ip(f"netns add {host}")
        ip(f"link add {host} up master hub type veth peer name eth0 netns {host}")
        ip(f"-n {host} address add {address}/24 dev eth0")
        ip(f"-n {host} link set eth0 up")
        ip(f"-n {host} link set lo up")


def silence(host: str) -> None:
    ip(f"link set {host} nomaster")


def reconnect(host: str) -> None:
    ip(f"link set {host} master hub")


def on(host: str | None, command: list[str]) -> list[str]:
    return ["nsenter", f"--net=/run/netns/{host}", *command] if host else command


class Process:
    """A server that logs to NAME.log. It ends with the check's PID namespace."""

    def __init__(self, name: str, command: list[str]) -> None:
        self.name = name
        self.command = command
        self.start()

    def start(self) -> None:
        with Path(f"{self.name}.log").open("ab") as log:
            self.child = subprocess.Popen(self.command, stdout=log, stderr=log)
        RUNNING.add(self)

    def kill(self) -> None:
        RUNNING.remove(self)
        self.child.kill()
        self.child.wait()


RUNNING: set[Process] = set()


class StatusError(Exception):
    """A response other than 2xx."""


def request(url: str, method: str = "GET", body: Any = None, token: str = "") -> Any:
    """Sends and returns text or JSON. `url` has no scheme."""
    address, path = url.split("/", 1)
    headers = {"Accept": "application/json"} if path.startswith("eureka/") else {}
    if token:
        headers["Authorization"] = f"Bearer {token}"

    with contextlib.closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        connection.request(method, f"/{path}", json.dumps(body) if isinstance(body, dict) else body, headers)
        response = connection.getresponse()
        text = response.read().decode()
    if response.status >= 300:
        raise StatusError(response.status, url, text)
    return json.loads(text) if text and "json" in response.getheader("Content-Type", "") else text


def status(url: str, token: str = "") -> int:
    try:
        request(url, token=token)
    except StatusError as error:
        return int(error.args[0])
    return 200


def wait_for(what: str, read: Callable[[], object], expected: object = True) -> float:
    """Returns the seconds until `read` gives the expected value."""
    start = time.monotonic()
    while True:
        try:
            last = read()
        except (OSError, http.client.HTTPException, StatusError) as error:
            last = error
        seconds = time.monotonic() - start
        if last == expected:
            print(f"  {what}: {seconds:.1f} s")
            return seconds

        assert seconds < TIMEOUT, f"timed out waiting until {what}; last result: {last!r}"
        for process in RUNNING:
            assert process.child.poll() is None, f"{process.name} has exited"
        time.sleep(min(0.1 + seconds / 20, 2))
