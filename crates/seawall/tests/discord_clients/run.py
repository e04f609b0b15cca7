"""`cargo xtask verify discord`. Arguments select checks."""

import sys

from . import bots, openapi, server, slack

CHECKS = {"discordgo": bots.discordgo, "jda": bots.jda, "slack": slack.check, "openapi": openapi.check}

if __name__ == "__main__":
    for name in sys.argv[1:] or CHECKS:
        with server.start() as chat:
            CHECKS[name](chat)
        print(f"{name}: ok", flush=True)
