"""A bot with slash commands, on unmodified hikari. discord_py_commands.py is the same bot, with global commands.

Usage: hikari_commands.py HOST:PORT TOKEN FILE

Prints "ready" once it is connected. /slow responds after FILE exists.
"""

import asyncio
import os
import sys

import hikari
from hikari import CommandOption, OptionType, ResponseType

HOST, TOKEN, FILE = sys.argv[1:]
bot = hikari.GatewayBot(TOKEN, rest_url=f"https://{HOST}/api/v10", banner=None, logs="WARNING")
rest = bot.rest
NOTE = hikari.Bytes(b"a note", "note.txt")


def option(kind, name, **extra):
    return CommandOption(type=kind, name=name, description=name, is_required=True, **extra)


@bot.listen(hikari.GuildAvailableEvent)
async def register(event):
    commands = [
        rest.slash_command_builder("roll", "Rolls a die")
        .add_option(option(OptionType.INTEGER, "sides", min_value=2, max_value=20))
        .add_option(option(OptionType.USER, "who")),
        rest.slash_command_builder("slow", "Takes its time"),
        rest.slash_command_builder("discuss", "Starts a thread").add_option(
            option(OptionType.STRING, "topic", autocomplete=True)
        ),
    ]
    application = await rest.fetch_application()
    assert len(await rest.set_application_commands(application, commands, event.guild_id)) == 3
    print("ready", flush=True)


@bot.listen(hikari.CommandInteractionCreateEvent)
async def on_command(event):
    interaction = event.interaction
    values = [given.value for given in interaction.options]
    if interaction.command_name == "roll":
        buttons = rest.build_message_action_row()
        for custom_id in ["again", "ask"]:
            buttons.add_interactive_button(hikari.ButtonStyle.PRIMARY, custom_id, label=custom_id)
        menu = rest.build_message_action_row().add_text_menu("colour").add_option("red", "red").parent
        text = f"rolled {values[0]} for {interaction.resolved.members[values[1]].username}"
        await interaction.create_initial_response(ResponseType.MESSAGE_CREATE, text, components=[buttons, menu])
    elif interaction.command_name == "slow":
        await interaction.create_initial_response(ResponseType.DEFERRED_MESSAGE_CREATE)
        while not await asyncio.to_thread(os.path.exists, FILE):
            await asyncio.sleep(0.1)
        await interaction.edit_initial_response("finished", attachment=NOTE)
    else:
        await interaction.create_initial_response(ResponseType.MESSAGE_CREATE, "see the thread", attachment=NOTE)
        message = await interaction.fetch_initial_response()
        thread = await rest.create_message_thread(message.channel_id, message, values[0])
        await thread.send("by the bot", attachment=NOTE)
        webhook = await rest.create_webhook(message.channel_id, "hook")
        await rest.execute_webhook(webhook, webhook.token, "by its webhook", thread=thread)


@bot.listen(hikari.ComponentInteractionCreateEvent)
async def on_component(event):
    interaction = event.interaction
    if interaction.custom_id == "again":
        await interaction.create_initial_response(ResponseType.MESSAGE_UPDATE, "rolled again")
    elif interaction.custom_id == "ask":
        row = rest.build_modal_action_row().add_text_input("name", "Name")
        await interaction.create_modal_response("Name", "form", row)
    else:
        flags = hikari.MessageFlag.EPHEMERAL
        await interaction.create_initial_response(ResponseType.MESSAGE_CREATE, "only for you", flags=flags)
        assert (await interaction.fetch_initial_response()).flags & flags
        await interaction.execute(f"picked {interaction.values[0]}")


@bot.listen(hikari.ModalInteractionCreateEvent)
async def on_modal(event):
    name = event.interaction.components[0].components[0].value
    await event.interaction.create_initial_response(ResponseType.MESSAGE_CREATE, f"hello {name}")


@bot.listen(hikari.AutocompleteInteractionCreateEvent)
async def on_autocomplete(event):
    await rest.create_message(event.interaction.channel_id, f"completing {event.interaction.options[0].value}")
    await event.interaction.create_response([hikari.impl.AutocompleteChoiceBuilder(name="tides", value="tides")])


@bot.listen(hikari.Event)
async def on_any(_):
    """hikari parses only the events that have a listener."""


bot.run(check_for_updates=False)
