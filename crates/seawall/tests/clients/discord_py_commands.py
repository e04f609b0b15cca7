"""A bot with slash commands, on unmodified discord.py. hikari_commands.py is the same bot.

Usage: discord_py_commands.py HOST:PORT TOKEN FILE

Prints "ready" once it is connected. /slow responds after FILE exists.
"""

import asyncio
import io
import logging
import os
import sys

import discord
import discord.gateway
import discord.http
import yarl
from discord import app_commands, ui

HOST, TOKEN, FILE = sys.argv[1:]
discord.http.Route.BASE = f"https://{HOST}/api/v10"
discord.gateway.DiscordWebSocket.DEFAULT_GATEWAY = yarl.URL(f"wss://{HOST}/")
client = discord.Client(intents=discord.Intents.default(), guild_ready_timeout=0.1)
tree = app_commands.CommandTree(client)


def note():
    return discord.File(io.BytesIO(b"a note"), "note.txt")


class Name(ui.Modal, title="Name"):
    name = ui.TextInput(label="Name", custom_id="name")

    async def on_submit(self, interaction):
        await interaction.response.send_message(f"hello {self.name}")


class Controls(ui.View):
    @ui.button(label="Again", custom_id="again")
    async def again(self, interaction, _):
        await interaction.response.edit_message(content="rolled again")

    @ui.select(custom_id="colour", options=[discord.SelectOption(label="red")])
    async def colour(self, interaction, select):
        await interaction.response.send_message("only for you", ephemeral=True)
        assert (await interaction.original_response()).flags.ephemeral
        await interaction.followup.send(f"picked {select.values[0]}")

    @ui.button(label="Name", custom_id="ask")
    async def ask(self, interaction, _):
        await interaction.response.send_modal(Name())


@tree.command(description="Rolls a die")
async def roll(interaction, sides: app_commands.Range[int, 2, 20], who: discord.Member):
    await interaction.response.send_message(f"rolled {sides} for {who.name}", view=Controls(timeout=None))


@tree.command(description="Takes its time")
async def slow(interaction):
    await interaction.response.defer()
    while not await asyncio.to_thread(os.path.exists, FILE):
        await asyncio.sleep(0.1)
    await interaction.edit_original_response(content="finished", attachments=[note()])


@tree.command(description="Starts a thread")
async def discuss(interaction, topic: str):
    await interaction.response.send_message("see the thread", file=note())
    thread = await (await interaction.original_response()).create_thread(name=topic)
    await thread.send("by the bot", file=note())
    webhook = await interaction.channel.create_webhook(name="hook")
    await webhook.send("by its webhook", thread=thread, wait=True)


@discuss.autocomplete("topic")
async def topics(interaction, typed):
    await interaction.channel.send(f"completing {typed}")
    return [app_commands.Choice(name="tides", value="tides")]


@client.event
async def on_ready():
    assert len(await tree.sync()) == len(await tree.fetch_commands()) == 3
    print("ready", flush=True)


client.run(TOKEN, log_level=logging.WARNING)
