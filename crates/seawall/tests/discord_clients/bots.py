"""A bot logs in, sends, serves a command and a button, and resumes without missing or repeating a message."""

import os
import signal
from pathlib import Path
from typing import Any

from registry_clients import build

from .server import Server, eventually, running

HERE = Path(__file__).resolve().parent


def discordgo(chat: Server) -> None:
    project = build.built(HERE / "discordgo", ["go", "build", "-trimpath", "-buildvcs=false"])
    exercise(chat, [str(project / "bot")])


def jda(chat: Server) -> None:
    target = build.built(HERE / "jda", ["mvn", "-B", "-q", "compile", "dependency:copy-dependencies"]) / "target"
    exercise(chat, ["java", *build.JVM_OPTIONS, "-cp", f"{target}/classes:{target}/dependency/*", "Bot"])


def exercise(chat: Server, command: list[str]) -> None:
    messages = f"/channels/{chat.channel}/messages"
    environment = {**os.environ, "ADDRESS": chat.address, "TOKEN": chat.bot["token"], "CHANNEL": chat.channel}

    def matching(content: str) -> list[Any]:
        assert bot.poll() is None, "the bot has exited"
        return [message for message in chat.as_person("GET", messages) if message["content"] == content]

    def wait_for(content: str) -> Any:
        return eventually(f"the bot says {content!r}", lambda: matching(content))[0]

    with running(command, env=environment) as bot:
        wait_for("ready")
        [roll] = chat.as_person("GET", f"/channels/{chat.channel}/application-command-index")["application_commands"]
        chat.interact(2, {"id": roll["id"], "options": [{"name": "sides", "value": 6}]})
        chat.interact(3, {"custom_id": "again"}, wait_for("alice rolled 6")["id"])
        wait_for("pressed")

        # The bot is stopped meanwhile, so only a resumed session can bring it the message.
        session = chat.cli("sessions")["id"]
        modes = ["--tcp", "--reconnect"]
        for mode in modes:
            bot.send_signal(signal.SIGSTOP)
            chat.cli("kick", session, mode)
            chat.as_person("POST", messages, {"content": mode})
            bot.send_signal(signal.SIGCONT)
            wait_for(f"echo {mode}")
            wait_for(f"resumed {modes.index(mode) + 1}")

        assert chat.cli("sessions")["id"] == session
        assert all(len(matching(f"echo {mode}")) == 1 for mode in modes)
