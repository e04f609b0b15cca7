"""A Seawall with one application at default settings, and clients that load it."""

import contextlib
import http.client
import itertools
import json
import os
import shutil
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

BINARY = os.path.abspath(os.environ["SEAWALL_BINARY"])
COMMANDS = {
    "express": ["npm", "start"],
    "fastapi": [sys.executable, "-m", "uvicorn", "shop:app", "--port", "{port}"],
    "go": ["./shop"],
}
LISTENERS = ["registry", "registry.cluster", "balancer", "balancer.admin", "chat", "operator"]
LIBRARY_PATHS = ["NODE_PATH", "PYTHONPATH"]
# Only catches a hang.
TIMEOUT = 180


def free_ports(count):
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [bound.getsockname()[1] for bound in sockets]


def wait_for(what, condition):
    """Returns the seconds until the condition holds."""
    start = time.monotonic()
    while not condition():
        assert time.monotonic() - start < TIMEOUT, f"timed out waiting until {what}"
        time.sleep(0.2)
    return time.monotonic() - start


def request(port, method, path, body=None, headers=()):
    """Returns the status and the body. Without a response the status is 0."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        try:
            connection.request(method, path, body, dict(headers))
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error)


class Site:
    def __init__(self, directory, framework):
        self.dir = Path(directory).resolve()
        self.command = COMMANDS[framework]
        self.ports = dict(zip(LISTENERS, free_ports(len(LISTENERS))))
        self.releases = itertools.count(1)
        self.process = None

        shutil.copytree(Path(__file__).parent / framework, self.dir / "source")
        if framework == "go":
            subprocess.run(["go", "vet", "shop.go"], cwd=self.dir / "source", check=True)
            subprocess.run(["go", "build", "shop.go"], cwd=self.dir / "source", check=True)
        self.install("v0")
        self.write_config("")

    def install(self, version):
        release = self.dir / f"release-{next(self.releases)}"
        shutil.copytree(self.dir / "source", release, copy_function=os.link)
        (release / "version").write_text(version)
        (self.dir / "next").symlink_to(release)
        (self.dir / "next").replace(self.dir / "current")

    def write_config(self, text):
        lines = [f'{key}.listen = "127.0.0.1:{port}"' for key, port in self.ports.items()]
        lines.append(f'discovery.registry = ["127.0.0.1:{self.ports["registry"]}"]')
        (self.dir / "seawall.toml").write_text("\n".join([*lines, text]))

    def configure(self, extra="", **changes):
        keys = {"command": self.command, "dir": "current", "host": "shop.test", "health": "/health"}
        keys |= {"instances": 3, "pass_env": LIBRARY_PATHS} | changes
        lines = [f"{key} = {json.dumps(value)}" for key, value in keys.items()]
        self.write_config("\n".join([extra, "[app.shop]", *lines]))

    def start(self, verb, *args):
        with open(self.dir / "seawall.log", "a") as log:
            self.process = subprocess.Popen([BINARY, verb, "--data=data", *args], cwd=self.dir, stdout=log, stderr=log)

    def stop(self, signal):
        self.process.send_signal(signal)
        self.process.wait(TIMEOUT)

    def run(self, *args, code=0):
        command = [BINARY, *args]
        result = subprocess.run(command, cwd=self.dir, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        assert result.returncode == code, f"{args} exited {result.returncode}:\n{result.stdout}{result.stderr}"
        return result.stdout if code == 0 else result.stdout + result.stderr

    def request(self, method="GET", path="/", body=None):
        return request(self.ports["balancer"], method, path, body, {"Host": "shop.test", "Content-Type": "text/plain"})

    def instances(self):
        status, body = request(self.ports["operator"], "GET", "/v1/apps/shop")
        return json.loads(body)["instances"] if status == 200 else []

    def healthy_pids(self):
        return {instance["pid"] for instance in self.instances() if instance["state"] == "healthy"}

    def is_settled(self):
        return [instance["state"] for instance in self.instances()] == ["healthy"] * 3 and self.request()[0] == 200

    def processes(self):
        """The processes that work in one of this site's releases, whether or not Seawall knows them."""
        found = set()
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if (process / "cwd").readlink().parent == self.dir:
                    found.add(int(process.name))
        return found


class Load:
    """Sends up to 20 GETs a second, and keeps six POSTs of 10 s in flight. It retries nothing."""

    def __init__(self, site):
        self.site = site
        self.responses = []
        self.stopped = threading.Event()
        self.threads = [threading.Thread(target=self.browse) for _ in range(2)]
        self.threads += [threading.Timer(1.6 * index, self.order) for index in range(6)]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def browse(self):
        while not self.stopped.wait(0.1):
            self.responses.append(self.site.request())

    def order(self):
        while not self.stopped.is_set():
            self.responses.append(self.site.request("POST", "/order", "order"))

    def failures(self):
        return [response for response in self.responses if response[0] != 200]

    def bodies(self):
        return {body for _, body in self.responses}
