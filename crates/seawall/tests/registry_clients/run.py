"""Runs unmodified clients against the registry, and against Consul or Eureka as the baseline. Needs root.

    SEAWALL_BINARY=target/release/seawall python3 -B run.py [CHECK[:REGISTRY]]...

Each check has its own network without a route to any other. `cargo xtask verify consul` installs the programs.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import build
import fixture
import nomad
import opentofu
import registries
import spring_cloud
import vault

ISOLATED = "--isolated"


class Check(NamedTuple):
    run: Callable[[str], None]
    registries: list[str]
    programs: tuple[str, ...] = ()


def go(kind: str) -> None:
    registries.single(kind)
    subprocess.run(build.program("go"), check=True, timeout=fixture.TIMEOUT)


# Consul 1.7.3 is too old for this Nomad and this provider.
CHECKS = {
    "go": Check(go, ["seawall", "consul"], ("go",)),
    "vault": Check(vault.check, ["seawall", "consul"]),
    "opentofu": Check(opentofu.check, ["seawall"]),
    "nomad": Check(nomad.without_acls, ["seawall"]),
    "nomad-identity": Check(nomad.with_workload_identity, ["seawall"]),
    "spring-consul": Check(spring_cloud.with_consul_api, ["seawall", "consul"], ("consul",)),
    "spring-eureka": Check(spring_cloud.with_eureka_api, ["seawall", "gossip", "eureka"], ("eureka", "eureka-server")),
}


def passes(name: str, kind: str) -> bool:
    print(f"{name}:{kind}", flush=True)
    for program in CHECKS[name].programs:
        build.program(program)

    directory = tempfile.mkdtemp(prefix=f"{name}-")
    installed = [str(marker.parent / "bin") for marker in sorted(build.CACHE.glob("conda/*/complete"))]
    # The user's own CONSUL_, VAULT_ and proxy variables must not reach the clients.
    environment = {
        "PATH": os.pathsep.join(os.get_exec_path() + installed),
        "HOME": directory,
        "SEAWALL_BINARY": str(Path(os.environ["SEAWALL_BINARY"]).resolve()),
        "SEAWALL_CACHE": str(build.CACHE),
        "CHECKPOINT_DISABLE": "1",
    }
    unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    command = [*unshare, sys.executable, "-Bu", __file__, ISOLATED, name, kind]
    if subprocess.run(command, cwd=directory, env=environment, check=False).returncode != 0:
        print(f"  FAILED; the logs are in {directory}", flush=True)
        return False

    shutil.rmtree(directory)
    return True


def main(arguments: list[str]) -> None:
    if arguments[:1] == [ISOLATED]:
        fixture.create_network()
        CHECKS[arguments[1]].run(arguments[2])
        return

    runs = [f"{name}:{kind}" for name, check in CHECKS.items() for kind in check.registries]
    if "SEAWALL_BINARY" not in os.environ or not set(arguments) <= {*CHECKS, *runs}:
        sys.exit(f"{__doc__}\nChecks: {' '.join(runs)}")

    selected = [run for run in runs if not arguments or run in arguments or run.split(":")[0] in arguments]
    failed = [run for run in selected if not passes(*run.split(":"))]
    if failed:
        sys.exit(f"failed: {' '.join(failed)}")
    print(f"{len(selected)} passed")


if __name__ == "__main__":
    main(sys.argv[1:])
