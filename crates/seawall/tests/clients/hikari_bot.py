"""hikari, unmodified, against Seawall.

Usage: hikari_bot.py HOST:PORT BOT_TOKEN GUILD_ID OTHER_MEMBER_ID

The bot owns the guild. hikari parses every response and event into typed models and logs what it cannot parse, so
any logged error fails the run. Prints "ok" on success.
"""

import asyncio
import datetime
import logging
import sys

import hikari

HOST, TOKEN = sys.argv[1:3]
GUILD, MEMBER = map(int, sys.argv[3:5])
TIMEOUT = 60


class Errors(logging.Handler):
    """Collects logged errors."""

    def __init__(self):
        super().__init__(logging.ERROR)
        self.lines = []

    def emit(self, record):
        self.lines.append(self.format(record))


class Events:
    """Buffers gateway events, so that one that arrives before its REST response is not missed."""

    def __init__(self, bot):
        self.pending = []
        self.changed = asyncio.Event()
        bot.subscribe(hikari.Event, self.add)

    async def add(self, event):
        self.pending.append(event)
        self.changed.set()

    async def take(self, kind):
        """Removes and returns the oldest event of a type."""
        async with asyncio.timeout(TIMEOUT):
            while True:
                for index, event in enumerate(self.pending):
                    if isinstance(event, kind):
                        return self.pending.pop(index)
                self.changed.clear()
                await self.changed.wait()


async def account(rest):
    assert (await rest.fetch_application()).approximate_guild_count == 1
    assert (await rest.fetch_guild(GUILD)).max_members > 0
    assert [guild.id for guild in await rest.fetch_my_guilds()] == [GUILD]


async def channels(rest, events):
    deny = hikari.PermissionOverwrite(id=GUILD, type=0, deny=hikari.Permissions.VIEW_CHANNEL)
    category = await rest.create_guild_category(GUILD, "private", permission_overwrites=[deny])
    text = await rest.create_guild_text_channel(GUILD, "text", category=category)
    assert text.permission_overwrites == category.permission_overwrites
    voice = await rest.create_guild_voice_channel(GUILD, "voice")
    for channel in (category, text, voice):
        assert (await events.take(hikari.GuildChannelCreateEvent)).channel_id == channel.id
    invite = await rest.create_invite(text)
    assert (await events.take(hikari.InviteCreateEvent)).code == invite.code
    assert (await rest.fetch_invite(invite.code)).guild_id == GUILD
    return text


async def messages(rest, events, channel):
    now = datetime.datetime.now(datetime.UTC).replace(microsecond=0)
    embed = hikari.Embed(title="title", color=0xFF0000, timestamp=now).add_field("name", "value")
    row = rest.build_message_action_row().add_interactive_button(hikari.ButtonStyle.PRIMARY, "go", label="Go")
    sent = await channel.send("hello", embed=embed, component=row)
    received = (await events.take(hikari.GuildMessageCreateEvent)).message
    assert received.embeds[0].timestamp == now
    assert received.components[0].components[0].custom_id == "go"

    container = hikari.impl.ContainerComponentBuilder().add_text_display("text").add_separator()
    await channel.send(component=container)
    assert len((await events.take(hikari.GuildMessageCreateEvent)).message.components[0].components) == 2

    assert not (await sent.edit(f"<@{MEMBER}>", user_mentions=False)).user_mentions_ids
    await events.take(hikari.GuildMessageUpdateEvent)
    await sent.add_reaction("👍")
    await events.take(hikari.GuildReactionAddEvent)
    await rest.pin_message(channel, sent)
    assert [pin.message.id async for pin in rest.fetch_pins(channel)] == [sent.id]
    assert len(await rest.fetch_messages(channel)) == 2

    direct = await rest.create_dm_channel(MEMBER)
    await direct.send("hello")
    await events.take(hikari.DMMessageCreateEvent)


async def moderation(bot, events):
    rest = bot.rest
    role = await rest.create_role(GUILD, name="role", color=0x00FF00)
    await rest.add_role_to_member(GUILD, bot.get_me(), role)
    assert role.id in (await events.take(hikari.MemberUpdateEvent)).member.role_ids

    until = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(days=1)
    member = await rest.edit_member(GUILD, MEMBER, communication_disabled_until=until)
    assert member.communication_disabled_until() == until
    await rest.ban_user(GUILD, MEMBER, reason="spam, twice")
    await events.take(hikari.BanCreateEvent)
    assert (await rest.fetch_ban(GUILD, MEMBER)).reason == "spam, twice"


async def main():
    errors = Errors()
    logging.getLogger().addHandler(errors)
    bot = hikari.GatewayBot(TOKEN, rest_url=f"http://{HOST}/api/v10", banner=None, logs=None)
    events = Events(bot)
    try:
        await asyncio.wait_for(bot.start(check_for_updates=False), TIMEOUT)
        assert (await events.take(hikari.GuildAvailableEvent)).guild_id == GUILD
        await account(bot.rest)
        await messages(bot.rest, events, await channels(bot.rest, events))
        await moderation(bot, events)
        await bot.close()
    finally:
        print(*errors.lines, sep="\n", file=sys.stderr)
    assert not errors.lines
    print("ok")


asyncio.run(asyncio.wait_for(main(), 300))
