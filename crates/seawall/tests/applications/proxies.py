"""Starts Seawall, nginx or HAProxy at default settings in front of one backend, in the current directory."""

import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

from fixture import BINARY, free_ports, wait_for

Protocol = Literal["http", "grpc", "tcp"]


@contextlib.contextmanager
def running(command: list[str], port: int) -> Iterator[None]:
    """Runs a server, from when it listens on the port."""
    log = Path(f"{port}.log")
    with log.open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True)

    def is_listening() -> bool:
        assert process.poll() is None, log.read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        wait_for(f"{command[0]} listens", is_listening)
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def seawall(protocol: Protocol, port: int, backend: int, pool_keys: str = "") -> list[str]:
    admin, spare, registry = free_ports(3)
    if protocol == "tcp":
        listener = f'name = "db", listen = "127.0.0.1:{port}", protocol = "tcp", pool = "app"'
        frontend = f'listen = "127.0.0.1:{spare}"\nroute = []\nlistener = [{{ {listener} }}]'
    else:
        frontend = f'listen = "127.0.0.1:{port}"\nroute = [{{ pool = "app" }}]'

    Path("seawall.toml").write_text(f"""
        discovery.registry = ["127.0.0.1:{registry}"]
        [balancer]
        admin.listen = "127.0.0.1:{admin}"
        {frontend}
        [balancer.pool.app]
        backends = ["127.0.0.1:{backend}"]
        protocol = "{"http2" if protocol == "grpc" else "http1"}"
        {pool_keys}
    """)
    return [BINARY, "up", "balancer", "--data", f"data-{port}"]


def nginx(protocol: Protocol, port: int, backend: int) -> list[str]:
    listen = f"listen 127.0.0.1:{port}"
    server = {
        "http": f"{listen}; location / {{ proxy_pass http://127.0.0.1:{backend}; }}",
        "grpc": f"{listen} http2; location / {{ grpc_pass 127.0.0.1:{backend}; }}",
        "tcp": f"{listen}; proxy_pass 127.0.0.1:{backend};",
    }[protocol]
    paths = "".join(f"{kind}_temp_path {kind};" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])

    Path("nginx.conf").write_text(f"""
        load_module {os.environ["NGINX_STREAM_MODULE"]};
        daemon off; master_process off; pid nginx.pid;
        events {{ worker_connections 1024; }}
        {"stream {" if protocol == "tcp" else "http {" + paths} access_log off; server {{ {server} }} }}
    """)
    return ["nginx", "-e", "stderr", "-p", ".", "-c", "nginx.conf"]


def haproxy(protocol: Protocol, port: int, backend: int) -> list[str]:
    version = "proto h2" if protocol == "grpc" else ""
    Path("haproxy.cfg").write_text(f"""
        global
            maxconn 400
        listen app
            mode {"tcp" if protocol == "tcp" else "http"}
            timeout connect 5s
            timeout client 50s
            timeout server 50s
            bind 127.0.0.1:{port} {version}
            server app 127.0.0.1:{backend} {version}\n""")
    return ["haproxy", "-db", "-f", "haproxy.cfg"]
