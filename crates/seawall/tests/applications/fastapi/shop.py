"""The file `version` names the release, or its fault."""

import asyncio
import time
from pathlib import Path

from fastapi import FastAPI, Request, Response

version = Path("version").read_text()
print(f"starting {version}", flush=True)
if version == "crash":
    raise RuntimeError("no database")
if version == "hang":
    time.sleep(3600)

app = FastAPI()


@app.get("/health")
async def health():
    return "ok"


@app.get("/")
async def home():
    return Response(version, 500 if version == "errors" else 200)


@app.post("/order")
async def order(request: Request):
    body = await request.body()
    await asyncio.sleep(10)
    return Response(body)
