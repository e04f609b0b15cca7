"""Slack's own client and Alertmanager's Slack receiver post to a webhook."""

import json
import tempfile
import urllib.request
from pathlib import Path

from slack_sdk.models.blocks import HeaderBlock, LinkButtonElement, SectionBlock
from slack_sdk.webhook import WebhookClient

from .server import TIMEOUT, Server, eventually, free_address, running


def check(chat: Server) -> None:
    _, webhook = chat.request(chat.bot["token"], "POST", f"/api/channels/{chat.channel}/webhooks", '{"name":"CI"}')
    url = webhook["url"] + "/slack"
    history = f"/channels/{chat.channel}/messages"

    button = LinkButtonElement(text="Log", url="https://example.org/")
    blocks = [HeaderBlock(text="Build"), SectionBlock(text="*passed* :tada:", accessory=button)]
    assert WebhookClient(url).send(text="summary", blocks=blocks).body == "ok"
    assert chat.as_person("GET", history)[0]["content"] == "**Build**\n**passed** 🎉\n[Log](https://example.org/)"

    address = free_address()
    receiver = {"name": "chat", "slack_configs": [{"api_url": url, "channel": "#alerts"}]}
    with tempfile.TemporaryDirectory() as data:
        config = {"route": {"receiver": "chat", "group_wait": "0s"}, "receivers": [receiver]}
        Path(data, "config.yml").write_text(json.dumps(config))
        files = ["--config.file=config.yml", "--storage.path=."]
        ports = [f"--web.listen-address={address}", "--cluster.listen-address="]
        with running(["prometheus-alertmanager", *files, *ports], cwd=data):
            eventually("Alertmanager takes an alert", lambda: fire(address))
            [embed] = eventually("the alert is posted", lambda: chat.as_person("GET", history)[0]["embeds"])
    assert "DiskFull" in embed["title"] and embed["color"], embed


def fire(address: str) -> bool:
    alerts = json.dumps([{"labels": {"alertname": "DiskFull"}}]).encode()
    request = urllib.request.Request(f"http://{address}/api/v2/alerts", alerts, {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
        return response.status == 200
