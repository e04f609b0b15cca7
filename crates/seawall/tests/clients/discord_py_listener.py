"""Listens with unmodified discord.py, and prints one line for each READY, RESUMED and message.

Usage: discord_py_listener.py HOST:PORT TOKEN
"""

import sys

import discord
import discord.gateway
import discord.http
import yarl

discord.http.Route.BASE = f"https://{sys.argv[1]}/api/v10"
discord.gateway.DiscordWebSocket.DEFAULT_GATEWAY = yarl.URL(f"wss://{sys.argv[1]}/")


class Listener(discord.Client):
    async def on_ready(self):
        print("ready", flush=True)

    async def on_resumed(self):
        print("resumed", flush=True)

    async def on_message(self, message):
        print(message.content, flush=True)


intents = discord.Intents.default()
intents.message_content = True
Listener(intents=intents, guild_ready_timeout=0.1).run(sys.argv[2])
