"""OpenTofu creates, changes and destroys keys, catalog entries and ACL records with HashiCorp's provider."""

import os
import shutil
from pathlib import Path

import registries
from fixture import request, run, status
from registries import API


def tofu(command: str, *arguments: str) -> str:
    print(" ", "tofu", command, *arguments)
    return run("tofu", command, "-no-color", *arguments)


def check(kind: str) -> None:
    admin = registries.single(kind, acls=True)
    os.environ["CONSUL_HTTP_TOKEN"] = admin
    shutil.copy(Path(__file__).parent / "hcl/main.tf", ".")
    run("openssl", "genrsa", "-out", "issuer.key", "2048")
    run("openssl", "rsa", "-in", "issuer.key", "-pubout", "-out", "issuer.pem")

    # conda-forge installs providers beside `bin`.
    plugins = [Path(directory).parent / "plugins" for directory in os.get_exec_path()]
    tofu("init", *(f"-plugin-dir={directory}" for directory in plugins if any(directory.glob("*/hashicorp/consul"))))
    tofu("apply", "-auto-approve")
    # Fails if a record reads back differently from how it was written.
    tofu("plan", "-detailed-exitcode")

    token = tofu("output", "-raw", "token")
    for caller in [token, ""]:
        assert request(f"{API}/kv/shop/?keys", token=caller) == ["shop/limit"]
        assert status(f"{API}/kv/shop/secret/password", caller) == 403

    tofu("apply", "-auto-approve", "-var=right=write")
    assert request(f"{API}/kv/shop/limit", "PUT", "20", token)

    tofu("destroy", "-auto-approve")
    assert [status(f"{API}/kv/shop/limit", caller) for caller in [token, "", admin]] == [403, 403, 404]
    for path in ["acl/roles", "acl/auth-methods", "query", "catalog/service/database"]:
        assert request(f"{API}/{path}", token=admin) == [], path
