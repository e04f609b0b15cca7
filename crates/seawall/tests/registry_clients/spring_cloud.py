"""Three Spring applications on three hosts, which set only their name and where the registry is."""

import subprocess
from collections.abc import Iterable
from functools import partial

import build
import registries
from fixture import HOSTS, HUB, Process, on, reconnect, request, silence, wait_for

SURVIVORS = ["host-1", "host-2"]
# Spring's watch pauses for 1 s. One that is stuck on an empty prefix takes up to 55 s.
KEY_SECONDS_MAX = 10


def start_applications(profile: str, setting: str) -> None:
    for host in HOSTS:
        Process(f"shop-{host}", on(host, [*build.program(profile), "--spring.application.name=shop", setting]))


def views(path: str, hosts: Iterable[str]) -> list[object]:
    return [request(f"{host}:8080/{path}") for host in hosts]


def expect_instances(hosts: list[str]) -> None:
    count = len(hosts)
    wait_for(f"each application finds {count} instances", lambda: views("instances", hosts), [hosts] * count)
    healthy = {"status": "UP", "groups": ["liveness", "readiness"]}
    wait_for("each application is healthy", lambda: views("actuator/health", hosts), [healthy] * count)


def put_greeting(value: str) -> bool:
    url = f"http://{registries.API}/kv/config/shop/greeting"
    command = on("host-1", ["curl", "--silent", "--max-time", "10", "-X", "PUT", "--data", value, url])
    return subprocess.run(command, capture_output=True, check=False).stdout.strip() == b"true"


def change_greeting(value: str) -> float:
    wait_for("the registry takes a write", partial(put_greeting, value))
    return wait_for("the changed key arrives", lambda: views("greeting", HOSTS), [value] * 3)


def with_consul_api(kind: str) -> None:
    servers = registries.cluster(kind)
    wait_for("the registry takes a write", partial(put_greeting, "initial"))
    start_applications("consul", "--spring.config.import=consul:")
    expect_instances(list(HOSTS))
    assert views("greeting", HOSTS) == ["initial"] * 3

    # The first refresh loads classes, so its time says little.
    change_greeting("first")
    for value in ["second", "third", "fourth"]:
        assert change_greeting(value) < KEY_SECONDS_MAX

    print("  all servers are killed and started again")
    for server in servers:
        server.kill()
    for server in servers:
        server.start()
    change_greeting("restarted")
    expect_instances(list(HOSTS))

    silence("host-3")
    expect_instances(SURVIVORS)
    if kind == "seawall":
        reconnect("host-3")
        expect_instances(list(HOSTS))


def start_eureka(kind: str) -> tuple[Process, str]:
    """Returns the server and its URL."""
    if kind != "eureka":
        token = registries.admin_token()
        mode = "gossip" if kind == "gossip" else "raft"
        server = registries.seawall([*registries.exposed(HUB), f"registry.mode={mode}"])
        return server, f"http://shop:{token}@hub:8500/eureka/"

    settings = [
        "--server.port=8500",
        "--eureka.client.register-with-eureka=false",
        "--eureka.client.fetch-registry=false",
        "--eureka.client.service-url.defaultZone=http://hub:8500/eureka/",
        # Eureka takes the loss of one instance in three for a network fault, and would keep it.
        "--eureka.server.enable-self-preservation=false",
    ]
    return Process("registry", build.program("eureka-server") + settings), "http://hub:8500/eureka/"


def listed_hosts() -> list[str]:
    instances = request("hub:8500/eureka/apps/SHOP")["application"]["instance"]
    return sorted(it["hostName"] for it in instances if it["status"] == "UP")


def with_eureka_api(kind: str) -> None:
    server, url = start_eureka(kind)
    wait_for("the registry is ready", lambda: "applications" in request("hub:8500/eureka/apps"))
    start_applications("eureka", f"--eureka.client.service-url.defaultZone={url}")
    expect_instances(list(HOSTS))

    server.kill()
    server.start()
    # The applications would report their cached lists even if the registry had lost them.
    wait_for("the restarted registry has 3 instances", listed_hosts, list(HOSTS))
    expect_instances(list(HOSTS))

    silence("host-3")
    expect_instances(SURVIVORS)
