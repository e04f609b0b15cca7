"""A user's connections to one host."""

import contextlib
import ssl
import uuid
from collections.abc import AsyncIterator
from typing import Any

import aiohttp

from .cluster import DOMAIN

PORT = 8443


class Client:
    """`tls` has the cluster's CA. Requests go through the host's balancer."""

    requests = 0

    def __init__(self, host: str, tls: ssl.SSLContext, admin_token: str) -> None:
        self.host = host
        self.tls = tls
        self.admin = f"Bearer {admin_token}"
        self.session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=tls))

    def target(self, system: str, path: str, token: str = "") -> dict[str, Any]:
        Client.requests += 1
        name = f"{system}.{DOMAIN}"
        headers = {"Host": f"{name}:{PORT}", "Authorization": token or self.admin}
        return {"url": f"https://{self.host}:{PORT}{path}", "headers": headers, "server_hostname": name}

    @contextlib.asynccontextmanager
    async def open(
        self, system: str, line: str, token: str = "", status: int = 0, **options: Any
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """`line` is a method and a path. Without `status`, any 2xx will do."""
        method, path = line.split()
        target = self.target(system, path, token)
        if method == "POST" and system != "chat":
            target["headers"]["Idempotency-Key"] = uuid.uuid4().hex
        async with self.session.request(method, allow_redirects=False, **target, **options) as response:
            is_expected = response.status == status if status else 200 <= response.status < 300
            assert is_expected, f"{self.host}, {system}: {line}: {response.status} {await response.text()}"
            yield response

    async def call(self, system: str, line: str, body: object = None, token: str = "", **options: Any) -> Any:
        async with self.open(system, line, token, json=body, **options) as response:
            content = await response.read()
            return await response.json() if content and response.content_type == "application/json" else content
