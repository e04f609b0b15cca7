"""A small web application for the tutorial. It needs only Python, and knows nothing of Seawall."""

from __future__ import annotations

import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

GREETING = "Welcome to the shop"


class Shop(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/health":
            self.respond("ok")
        else:
            self.respond(GREETING)

    def respond(self, text: str) -> None:
        body = f"{text}\n".encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        if self.path != "/health":
            super().log_request(code, size)


host = os.environ.get("HOST", "127.0.0.1")
port = int(os.environ.get("PORT", "3000"))
# Python queues only 5 connections by default, and a burst then waits for retransmissions.
ThreadingHTTPServer.request_queue_size = 1024
server = ThreadingHTTPServer((host, port), Shop)
print(f"listening on port {port}", flush=True)
server.serve_forever()
