"""Unmodified Redis clients run pipelines, transactions that commit or fail, and WATCH."""

import subprocess
from pathlib import Path

from applications.fixture import TIMEOUT
from registry_clients import build

from . import server

HERE = Path(__file__).resolve().parent


def go_redis() -> None:
    project = build.built(HERE / "go-redis", ["go", "build", "-trimpath", "-buildvcs=false"])
    run([str(project / "client")])


def jedis() -> None:
    target = build.built(HERE / "jedis", ["mvn", "-B", "-q", "compile", "dependency:copy-dependencies"]) / "target"
    run(["java", *build.JVM_OPTIONS, "-cp", f"{target}/classes:{target}/dependency/*", "Main"])


def run(command: list[str]) -> None:
    with server.start() as graph:
        subprocess.run([*command, str(graph.resp_port)], check=True, timeout=TIMEOUT)
