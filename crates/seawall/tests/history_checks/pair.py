"""Sends each request to two servers, and compares their responses.

Each server assigns its own ids. So an id is replaced by an alias, which numbers it in order of first appearance, and
requests are written with aliases. Only the times of this run and the addresses of files are left out of the comparison.
"""

import difflib
import itertools
import json
import re
from datetime import datetime
from typing import Any

from .archive import NOW
from .server import Chat

ID = re.compile(r"\b\d{17,19}\b")
ALIAS = re.compile(r"~(\d+)~")
TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+\+00:00")
FILE_URL = re.compile(r'http://127\.0\.0\.1:\d+(/[^"]*)')
DIFF_LINES_MAX = 60


class MismatchError(AssertionError):
    pass


class Side:
    def __init__(self, chat: Chat) -> None:
        self.chat = chat
        self.ids: list[str] = []
        self.aliases: dict[str, str] = {}

    def alias(self, found: re.Match[str]) -> str:
        if found[0] not in self.aliases:
            self.aliases[found[0]] = f"~{len(self.ids)}~"
            self.ids.append(found[0])
        return self.aliases[found[0]]

    def resolve(self, text: str) -> str:
        return ALIAS.sub(lambda found: self.ids[int(found[1])], text)

    def call(self, user: str | None, method: str, path: str, body: object = None) -> tuple[int, str]:
        return self.chat.call(user, method, self.resolve(path), json.loads(self.resolve(json.dumps(body))))

    def normalise(self, status: int, text: str) -> tuple[int, Any]:
        text = TIME.sub(lambda found: found[0] if datetime.fromisoformat(found[0]).timestamp() < NOW else "now", text)
        text = FILE_URL.sub("file", text)
        return status, json.loads(ID.sub(self.alias, text) or "null")


class Pair:
    def __init__(self, plain: Chat, tiered: Chat) -> None:
        self.sides = (Side(plain), Side(tiered))
        self.compared = 0

    def call(self, user: str | None, method: str, path: str, body: object = None) -> tuple[int, Any]:
        responses = [side.normalise(*side.call(user, method, path, body)) for side in self.sides]
        self.compared += 1
        if responses[0] != responses[1]:
            plain, tiered = (json.dumps(response, indent=1).splitlines() for response in responses)
            diff = difflib.unified_diff(plain, tiered, "without the tier", "with the tier", lineterm="")
            raise MismatchError("\n".join([f"{user}: {method} {path} {body}", *itertools.islice(diff, DIFF_LINES_MAX)]))

        assert responses[0][0] < 500, f"{method} {path}: {responses[0]}"
        return responses[0]

    def ok(self, user: str | None, method: str, path: str, body: object = None) -> Any:
        status, response = self.call(user, method, path, body)
        assert status < 300, f"{method} {path}: {status} {response}"
        return response
