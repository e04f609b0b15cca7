"""Starts Seawall or Consul."""

import json
import os
import secrets
from pathlib import Path

from fixture import HOSTS, HUB, Process, on, request, run, wait_for

API = "127.0.0.1:8500/v1"


def seawall(settings: list[str], host: str | None = None) -> Process:
    name = f"registry-{host or 'hub'}"
    command = [os.environ["SEAWALL_BINARY"], "up", "registry", "--data", name]
    return Process(name, on(host, command + [f"--set={setting}" for setting in settings]))


def consul(flags: list[str], host: str | None = None) -> Process:
    name = f"registry-{host or 'hub'}"
    command = ["consul", "agent", "-server", f"-node={name}", f"-data-dir={name}", "-hcl=disable_update_check=true"]
    return Process(name, on(host, command + flags))


def admin_token() -> str:
    return run(os.environ["SEAWALL_BINARY"], "token", "create", "admin", "--scope=all:admin", "--file=tokens")


def exposed(address: str) -> list[str]:
    """The settings of a Seawall that other hosts can reach. It needs `admin_token`."""
    key = Path("cluster.key")
    if not key.exists():
        key.touch(mode=0o600)
        key.write_text(secrets.token_hex(32))
    return [
        f"up.advertise={address}",
        "exposure.insecure=true",
        "exposure.token_file=tokens",
        "registry.listen=0.0.0.0:8500",
        "registry.cluster.listen=0.0.0.0:8300",
        f"registry.cluster.key_file={key}",
    ]


def single(kind: str, *, acls: bool = False) -> str:
    """Starts one server. With ACLs it denies by default, and the result is a management token."""
    token = ""
    if kind == "consul":
        token = secrets.token_hex(16) if acls else ""
        flag = f'-hcl=acl {{ enabled = true default_policy = "deny" tokens {{ master = "{token}" agent = "{token}" }} }}'
        consul(["-bootstrap", f"-bind={HUB}", *([flag] if acls else [])])
    elif acls:
        token = admin_token()
        seawall(["exposure.token_file=tokens", "exposure.shared_tokens=true", "exposure.anonymous_reads=false"])
    else:
        seawall([])

    wait_for("the registry is ready", lambda: len(request(f"{API}/health/service/consul?passing", token=token)), 1)
    return token


def cluster(kind: str) -> list[Process]:
    """Starts a server on each host, with its API on loopback."""
    if kind == "consul":
        flags = ["-bootstrap-expect=3", "-retry-interval=1s", *(f"-retry-join={host}" for host in HOSTS)]
        return [consul([*flags, f"-bind={address}"], host) for host, address in HOSTS.items()]

    admin_token()
    peers = json.dumps([f"{host}:8300" for host in HOSTS])
    settings = [f"registry.cluster.join={peers}", "registry.listen=127.0.0.1:8500"]
    return [seawall(exposed(host) + settings, host) for host in HOSTS]
