"""Nomad runs a job that registers a service, and renders a key and that service in a template."""

import os
import shutil
from pathlib import Path

import registries
from fixture import Process, request, run, wait_for
from registries import API

FILES = Path(__file__).parent / "hcl"
NOMAD = "127.0.0.1:4646"
UNPRIVILEGED = 65534
# No rule for keys: the template can get them only with the task's own token.
AGENT_RULES = """
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "write" }
service_prefix "" { policy = "write" }
"""
IDENTITY = '{\n aud = ["consul.io"]\n ttl = "1h"\n}'


def start_agent(settings: str) -> None:
    """Starts it without privileges, so that it leaves the machine's cgroups alone."""
    home = Path("nomad").resolve()
    home.mkdir()
    home.parent.chmod(0o711)
    os.chown(home, UNPRIVILEGED, UNPRIVILEGED)
    shutil.copy(shutil.which("nomad") or "nomad", home)
    (home / "agent.hcl").write_text((FILES / "nomad-agent.hcl").read_text() + settings)

    as_user = ["setpriv", f"--reuid={UNPRIVILEGED}", f"--regid={UNPRIVILEGED}", "--clear-groups"]
    agent = [f"{home}/nomad", "agent", "-dev", f"-config={home}/agent.hcl"]
    # Nomad looks for Docker's socket even if that driver is not allowed.
    Process("nomad", [*as_user, "env", f"TMPDIR={home}", f"DOCKER_HOST=unix://{home}/no-docker", *agent])
    wait_for("Nomad is ready", lambda: [node["Status"] for node in request(f"{NOMAD}/v1/nodes")], ["ready"])


def rendered() -> list[str]:
    allocations = request(f"{NOMAD}/v1/job/shop/allocations")
    for allocation in allocations:
        assert allocation["ClientStatus"] != "failed", allocation["TaskStates"]
    return [request(f"{NOMAD}/v1/client/fs/cat/{it['ID']}?path=shop/local/rendered") for it in allocations]


def run_job(admin: str) -> None:
    run("nomad", "job", "run", "-detach", str(FILES / "nomad-job.hcl"))
    for value in ["hello", "changed"]:
        request(f"{API}/kv/shop/greeting", "PUT", value, admin)
        wait_for("the template has the key and the service", rendered, [f"{value} shop"])


def stop_job(admin: str) -> None:
    run("nomad", "job", "stop", "-detach", "shop")
    wait_for("the service is deregistered", lambda: request(f"{API}/catalog/service/shop", token=admin), [])


def without_acls(kind: str) -> None:
    registries.single(kind)
    start_agent("")
    run_job("")
    stop_job("")

    [node] = request(f"{NOMAD}/v1/nodes")
    attributes = request(f"{NOMAD}/v1/node/{node['ID']}")["Attributes"]
    assert attributes.get("consul.dns.port") == "8600", "Nomad has not found the DNS port"


def with_workload_identity(kind: str) -> None:
    admin = registries.single(kind, acls=True)
    request(f"{API}/acl/policy", "PUT", {"Name": "nomad", "Rules": AGENT_RULES}, admin)
    token = request(f"{API}/acl/token", "PUT", {"Policies": [{"Name": "nomad"}]}, admin)["SecretID"]
    start_agent(f'consul {{\n token = "{token}"\n service_identity {IDENTITY}\n task_identity {IDENTITY}\n}}')

    jwks = f"-jwks-url=http://{NOMAD}/.well-known/jwks.json"
    run("env", f"CONSUL_HTTP_TOKEN={admin}", "nomad", "setup", "consul", "-y", jwks)

    def logins() -> int:
        return len(request(f"{API}/acl/tokens?authmethod=nomad-workloads", token=admin))

    run_job(admin)
    assert logins() == 2, "the service and the task each log in"
    stop_job(admin)
    wait_for("the workload's tokens are deleted", logins, 0)
