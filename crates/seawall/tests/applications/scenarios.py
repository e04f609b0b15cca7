"""Takes real servers through deploys and faults: scenarios.py [FRAMEWORK [SCENARIO...]].

`cargo xtask verify applications` runs it. It judges time, so it needs a quiet machine.
"""

import contextlib
import json
import os
import shutil
import signal
import socket
import sys
import tempfile
import time
import traceback

from fixture import COMMANDS, LIBRARY_PATHS, Load, Site, request, wait_for

UP = ["up", "registry", "balancer", "operator", "chat"]
DEPLOYS = 20


def start(site):
    site.configure()
    site.start(*UP)
    wait_for("three instances serve", site.is_settled)


def within(limit, seconds):
    assert seconds <= limit, f"took {seconds:.1f} s; the limit is {limit} s"
    return f"{seconds:.1f} s of {limit} s"


def one_command(site):
    variables = [f"--env={name}" for name in LIBRARY_PATHS]
    site.start("run", "shop", "-n", "3", "--dir=current", *variables, "--", *site.command)
    seconds = wait_for("three instances serve", site.is_settled)

    wait_for("the console lists it", lambda: "shop" in request(site.ports["operator"], "GET", "/console")[1])
    assert site.run("logs", "shop", "-n", "1000").count("starting v0") == 3
    return f"serving after {seconds:.1f} s"


def deploys(site):
    start(site)
    with Load(site) as load:
        for number in range(1, DEPLOYS + 1):
            site.install(f"v{number}")
            site.run("deploy", "shop")
            assert {site.request() for _ in range(10)} == {(200, f"v{number}")}

        site.run("rollback", "shop")
        assert {site.request() for _ in range(10)} == {(200, f"v{DEPLOYS - 1}")}

    assert load.failures() == [], load.failures()
    return f"none of {len(load.responses)} requests failed, {load.responses.count((200, 'order'))} of them POSTs"


def failed_starts(site):
    start(site)
    pids = site.healthy_pids()

    with Load(site) as load, socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        on_taken_port = ["env", f"PORT={port}", *(word.replace("{port}", port) for word in site.command)]
        for version, changes, expected in [
            ("crash", {}, "no database"),
            ("hang", {}, "starting hang"),
            ("v1", {"command": ["no-such-program"]}, "no-such-program"),
            ("v1", {"env_file": "missing.env"}, "missing.env"),
            ("v1", {"command": on_taken_port}, "address already in use"),
        ]:
            site.install(version)
            site.configure(**changes)
            output = site.run("deploy", "shop", code=3)
            assert expected in output, output
            assert site.healthy_pids() == pids

    assert load.bodies() == {"v0", "order"}, load.bodies()
    return "five were reverted and got no request"


def errors(site):
    start(site)
    pids = site.healthy_pids()
    site.install("errors")

    with Load(site) as load:
        began = time.monotonic()
        site.run("deploy", "shop", code=3)
        seconds = time.monotonic() - began

    assert site.healthy_pids() == pids
    assert set(load.failures()) == {(500, "errors")}, set(load.failures())
    return f"reverted in {within(30, seconds)}; {len(load.failures())} requests got 500"


def hang(site):
    start(site)
    hung = site.healthy_pids().pop()
    os.killpg(hung, signal.SIGSTOP)

    seconds = wait_for("it is replaced", lambda: len(site.healthy_pids() - {hung}) == 3)
    wait_for("it has ended", lambda: hung not in site.processes())
    return f"replaced in {within(15, seconds)}"


def restarts(site):
    start(site)
    pids = site.healthy_pids()
    for cause in [signal.SIGTERM, signal.SIGKILL]:
        site.stop(cause)
        site.start(*UP)
        wait_for("the instances are adopted", site.is_settled)
        assert site.healthy_pids() == pids

    site.install("v1")
    site.configure(command=["env", *site.command])
    site.process.send_signal(signal.SIGHUP)
    wait_for("the canary serves", lambda: site.request() == (200, "v1"))
    site.stop(signal.SIGKILL)
    site.start(*UP)
    wait_for("the deploy ends", lambda: site.is_settled() and not pids & site.processes())

    assert {site.request() for _ in range(10)} == {(200, "v1")}
    return "the instances outlived Seawall, and a deploy resumed"


def outage(site):
    start(site)
    site.run("status", "chat", "--wait", "1m")
    user = json.loads(site.run("chat", "user", "create", "oncall", "--json"))
    site.run("chat", "guild", "create", "Operations", "--owner", "oncall")

    def chat(method, path, body=None):
        headers = {"Authorization": user["token"], "Content-Type": "application/json"}
        return json.loads(request(site.ports["chat"], method, f"/api/v10{path}", body, headers)[1])

    guild = chat("GET", "/users/@me/guilds")[0]["id"]
    channel = chat("GET", f"/guilds/{guild}/channels")[0]["id"]
    url = chat("POST", f"/channels/{channel}/webhooks", '{"name": "Alerts"}')["url"]
    site.configure(f'operator.alerts.webhooks = [{{ url = "{url}" }}]')
    site.process.send_signal(signal.SIGHUP)

    def is_reported():
        return "shop is down" in json.dumps(chat("GET", f"/channels/{channel}/messages"))

    wait_for("the reload has ended", site.is_settled)
    assert not is_reported()
    (site.dir / "current/version").write_text("crash")
    kill_instances(site)

    seconds = wait_for("chat names the application", is_reported)
    assert "shop" in site.run("status", code=1)
    return f"in chat after {within(90, seconds)}"


def kill_instances(site):
    for pid in site.processes():
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def play(framework, scenario):
    site = Site(tempfile.mkdtemp(prefix=f"{framework}-{scenario.__name__}-"), framework)
    try:
        result = scenario(site)
        site.stop(signal.SIGINT)
        assert not site.processes(), "processes are left after Ctrl-C"
    except AssertionError:
        print(f"{framework} {scenario.__name__}: FAILED, see {site.dir}\n{traceback.format_exc()}", flush=True)
        return False
    finally:
        site.stop(signal.SIGKILL)
        kill_instances(site)

    print(f"{framework} {scenario.__name__}: {result}", flush=True)
    shutil.rmtree(site.dir)
    return True


def main():
    known = {each.__name__: each for each in [one_command, errors, hang, restarts, failed_starts, outage, deploys]}
    frameworks = sys.argv[1:2] or COMMANDS
    names = sys.argv[2:] or known
    passed = [play(framework, known[name]) for framework in frameworks for name in names]
    sys.exit(0 if all(passed) else 1)


main()
