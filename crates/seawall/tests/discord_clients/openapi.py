"""Validates responses of every routed operation against Discord's OpenAPI document."""

import asyncio
import hashlib
import json
import re
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiohttp
from jsonschema import Draft202012Validator, ValidationError
from registry_clients import build

from .server import TIMEOUT, Server, eventually

HERE = Path(__file__).resolve().parent
# A test keeps this file equal to the router.
ROUTES = HERE / "../../../seawall-chat/tests/it/access/rules.txt"

COMMIT = "74fda0fad044407ea280043a03ffc9bc64c4e49e"
SHA256 = "8c1d0707ccdf8e380a86dfba04058820a66435c1b69d5ed82e04dd8c0520dd73"
URL = f"https://raw.githubusercontent.com/discord/discord-api-spec/{COMMIT}/specs/openapi.json"
CACHED = build.CACHE / f"discord-openapi-{COMMIT[:8]}.json"


def load_document() -> Any:
    if not CACHED.exists():
        print(f"downloading {URL} to {CACHED}", flush=True)
        CACHED.parent.mkdir(parents=True, exist_ok=True)
        with urllib.request.urlopen(URL, timeout=TIMEOUT) as response:
            CACHED.write_bytes(response.read())

    content = CACHED.read_bytes()
    assert hashlib.sha256(content).hexdigest() == SHA256, f"{CACHED} is not {URL}; delete it"
    return json.loads(content)


def operation(method: str, path: str) -> str:
    return f"{method.upper()} {re.sub(r'{[^}]*}', '{}', path.split('?')[0])}"


def table(path: Path) -> Iterator[tuple[str, str, list[str], str]]:
    """The method, path, options and body of each request."""
    for line in path.read_text().replace("\n  ", " ").splitlines():
        if line and not line.startswith("#"):
            head, _, body = line.partition(" | ")
            methods, target, *options = head.split()
            for method in methods.split(","):
                yield method, target, options, "" if method in ("GET", "DELETE") else body


def causes(error: ValidationError) -> list[str]:
    """Of a union's alternatives, describes the one that comes closest."""
    alternatives: dict[Any, list[str]] = {}
    for inner in error.context:
        is_other_kind = list(inner.path) == ["type"] or inner.validator_value == "null"
        alternatives.setdefault(inner.schema_path[0], []).extend(causes(inner) * (50 if is_other_kind else 1))
    return sorted(set(min(alternatives.values(), key=len, default=[f"{error.json_path}: {error.message[-120:]}"])))


class Document:
    def __init__(self) -> None:
        document = load_document()
        self.components = document["components"]
        self.responses = {
            operation(method, path): definition["responses"]
            for path, methods in document["paths"].items()
            for method, definition in methods.items()
            if method != "parameters"
        }

    def faults(self, name: str, status: int, body: Any) -> list[str]:
        response = self.responses[name].get(str(status)) or self.responses[name].get(f"{status // 100}XX")
        if response is None:
            return [f"undocumented status {status}"]
        if "$ref" in response:
            response = self.components["responses"][response["$ref"].split("/")[-1]]

        schema = response["content"]["application/json"]["schema"] if "content" in response else {"const": ""}
        validator = Draft202012Validator({**schema, "components": self.components})
        return [cause for error in validator.iter_errors(body) for cause in causes(error)]


class Requests:
    """Sends the lines of requests.txt."""

    def __init__(self, chat: Server) -> None:
        self.chat = chat
        self.objects = {
            "bot": chat.bot["user"],
            "person": chat.person["user"],
            "friend": chat.cli("user", "create", "bob")["user"],
            "guild": chat.guild,
            "channel": {"id": chat.channel},
        }
        chat.cli("guild", "add", chat.guild["id"], "bob")

    def fill(self, text: str) -> str:
        text = text.replace("{emoji}", "%F0%9F%94%A5")
        return re.sub(r"{(\w+)\.?(\w*)}", lambda found: self.objects[found[1]][found[2] or "id"], text)

    def send(self, method: str, path: str, options: list[str], body: str) -> tuple[int, Any]:
        if "invoke" in options:
            self.objects["interaction"] = asyncio.run(self.invoke())

        kind = "application/json"
        if "file" in options:
            part = "--part\r\nContent-Disposition: form-data; name="
            kind = "multipart/form-data; boundary=part"
            body = f'{part}payload_json\r\n\r\n{body}\r\n{part}"files[0]"; filename=a.txt\r\n\r\na\r\n--part--\r\n'

        caller = self.chat.person if "person" in options else self.chat.bot
        request = (caller["token"], method, f"/api/v10{self.fill(path)}", self.fill(body), kind)
        if "search" in options:
            eventually("a message is found", lambda: self.chat.request(*request)[1].get("messages"))

        status, result = self.chat.request(*request)
        self.objects |= {option[1:]: result for option in options if option[0] == ">"}
        return status, result

    async def invoke(self) -> Any:
        """Runs the command as the person, and returns what the bot receives."""
        async with aiohttp.ClientSession() as http, http.ws_connect(f"ws://{self.chat.address}/?v=10") as gateway:
            await gateway.send_json({"op": 2, "d": {"token": self.chat.bot["token"], "intents": 1}})
            while (event := await gateway.receive_json(timeout=TIMEOUT)).get("t") != "INTERACTION_CREATE":
                if event.get("t") == "GUILD_CREATE":
                    self.chat.interact(2, {"id": self.fill("{command}")})
            return event["d"]


def check(chat: Server) -> None:
    document = Document()
    requests = Requests(chat)
    routed = {operation(method, path) for method, path, *_ in table(ROUTES)} & document.responses.keys()
    tried = set()
    faults = []
    for method, path, options, body in table(HERE / "requests.txt"):
        name = operation(method, path)
        status, result = requests.send(method, path, options, body)
        if (status >= 300) != ("refused" in options):
            faults.append(f"{method} {path}: {status} {result}")
        elif name in document.responses:
            faults += [f"{method} {path}: {fault}" for fault in document.faults(name, status, result)]
        if status < 300:
            tried.add(name)

    faults += [f"{name}: no successful request in requests.txt" for name in sorted(routed - tried)]
    assert not faults, "\n".join(faults)

    # Negative control.
    del requests.objects["message"]["author"]["primary_guild"]
    assert document.faults("POST /channels/{}/messages", 200, requests.objects["message"])
    print(f"{len(tried & document.responses.keys())} operations are valid")
