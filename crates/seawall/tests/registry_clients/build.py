"""Builds the Java and Go clients once for each state of their sources."""

import hashlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

USER_CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"))
CACHE = Path(os.environ.get("SEAWALL_CACHE", USER_CACHE / "seawall"))
# These JVMs are short-lived and share a few cores.
JVM_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx384m"]


def built(project: str | Path, command: list[str]) -> Path:
    """Returns a copy of the project in which the command has succeeded."""
    source = Path(__file__).parent / project
    contents = [path.read_bytes() for path in sorted(source.rglob("*")) if path.is_file()]
    digest = hashlib.sha256(repr((command, contents)).encode()).hexdigest()[:16]
    result = CACHE / "clients" / f"{source.name}-{digest}"
    if result.exists():
        return result

    print(f"building {result}")
    result.parent.mkdir(parents=True, exist_ok=True)
    environment = {"MAVEN_OPTS": " ".join(JVM_OPTIONS), "CGO_ENABLED": "0", **os.environ}
    with tempfile.TemporaryDirectory(dir=result.parent) as scratch:
        copy = shutil.copytree(source, Path(scratch) / source.name)
        subprocess.run(command, cwd=copy, env=environment, check=True)
        copy.rename(result)
    return result


def program(name: str) -> list[str]:
    """The command that starts the Go client, or the program of a profile in pom.xml."""
    if name == "go":
        return [str(built("go", ["go", "build", "-trimpath", "-buildvcs=false"]) / "client")]

    target = built("spring", ["mvn", "-B", "-q", "-P", name, "compile", "dependency:copy-dependencies"]) / "target"
    return ["java", *JVM_OPTIONS, "-cp", f"{target}/classes:{target}/dependency/*", "example.Main"]
