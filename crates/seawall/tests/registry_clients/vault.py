"""Two Vault servers keep their data and their leader lock in the registry, and issue its tokens."""

import json
from pathlib import Path
from typing import Any

import registries
from fixture import Process, request, status, wait_for
from registries import API

FIRST, SECOND = 8200, 8210
STORAGE_RULES = """
key_prefix "vault/" { policy = "write" }
service "vault" { policy = "write" }
agent_prefix "" { policy = "read" }
session_prefix "" { policy = "write" }
"""


def call(port: int, path: str, body: Any = None, token: str = "") -> Any:
    return request(f"127.0.0.1:{port}/v1/{path}", "PUT" if body else "GET", body, token)


def start(port: int, token: str) -> Process:
    config = {
        "storage": {"consul": {"token": token}},
        "listener": {"tcp": {"address": f"127.0.0.1:{port}", "tls_disable": True}},
        "api_addr": f"http://127.0.0.1:{port}",
        "disable_mlock": True,
    }
    Path(f"vault-{port}.json").write_text(json.dumps(config))
    server = Process(f"vault-{port}", ["vault", "server", f"-config=vault-{port}.json"])
    wait_for("Vault listens", lambda: call(port, "sys/seal-status")["sealed"])
    return server


def expect_role(port: int, role: str, admin: str) -> None:
    def ports() -> list[int]:
        return [it["Service"]["Port"] for it in request(f"{API}/health/service/vault?passing&tag={role}", token=admin)]

    wait_for(f"the catalog has {port} as {role}", ports, [port])


def issue_and_revoke(root: str, admin: str) -> None:
    request(f"{API}/acl/policy", "PUT", {"Name": "app", "Rules": 'key_prefix "app/" { policy = "read" }'}, admin)
    request(f"{API}/kv/app/limit", "PUT", "20", admin)
    call(FIRST, "sys/mounts/consul", {"type": "consul"}, root)
    call(FIRST, "consul/config/access", {"address": "127.0.0.1:8500", "token": admin}, root)
    call(FIRST, "consul/roles/app", {"consul_policies": ["app"]}, root)

    lease = call(FIRST, "consul/creds/app", token=root)
    token = lease["data"]["token"]
    assert status(f"{API}/kv/app/limit", token) == 200
    assert status(f"{API}/kv/vault/core/keyring", token) == 403

    call(FIRST, "sys/leases/revoke", {"lease_id": lease["lease_id"]}, root)
    wait_for("a revoked token is refused", lambda: status(f"{API}/kv/app/limit", token), 403)


def check(kind: str) -> None:
    admin = registries.single(kind, acls=True)
    request(f"{API}/acl/policy", "PUT", {"Name": "vault", "Rules": STORAGE_RULES}, admin)
    token = request(f"{API}/acl/token", "PUT", {"Policies": [{"Name": "vault"}]}, admin)["SecretID"]

    first = start(FIRST, token)
    keys = call(FIRST, "sys/init", {"secret_shares": 1, "secret_threshold": 1})
    call(FIRST, "sys/unseal", {"key": keys["keys"][0]})
    expect_role(FIRST, "active", admin)
    start(SECOND, token)
    call(SECOND, "sys/unseal", {"key": keys["keys"][0]})
    expect_role(SECOND, "standby", admin)

    root = keys["root_token"]
    call(FIRST, "sys/mounts/secret", {"type": "kv"}, root)
    call(FIRST, "secret/shop", {"colour": "blue"}, root)
    issue_and_revoke(root, admin)

    first.kill()
    expect_role(SECOND, "active", admin)
    wait_for("the new leader has the data", lambda: call(SECOND, "secret/shop", token=root)["data"], {"colour": "blue"})
