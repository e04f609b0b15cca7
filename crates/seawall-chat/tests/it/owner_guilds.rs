//! Tests of each command's effects: rows, events and responses.

use seawall_chat::command::{ChannelFields, Command, MessageFields, Patch, RoleFields};
use seawall_chat::error::{ApiError, BulkDeleteError};
use seawall_chat::event::{Audience, Event};
use seawall_chat::id::Id;
use seawall_chat::model::{Channel, Overwrite};
use seawall_chat::owner::limits::Limits;
use seawall_chat::owner::{FeedItem, Subscription};
use seawall_chat::permissions::Permissions;
use seawall_chat::storage::{ChannelLocation, Committed, hk_guild, hk_invite, ops};
use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;
use seawall_store::Batch;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::owner_support::{Process, TIMEOUT, body, id, message, recv};

/// The next durable event with this name, and its payload.
async fn event(feed: &mut Subscription, name: &str) -> (Event, Value) {
    loop {
        if let FeedItem::Durable { event, .. } = recv(feed).await
            && event.t.name() == name
        {
            let d = serde_json::from_str(event.d.get()).unwrap();
            return (event, d);
        }
    }
}

fn fields(content: &str) -> MessageFields {
    MessageFields { content: content.to_owned(), ..MessageFields::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_guild_adds_owner_role_and_channel() {
    let p = Process::standalone(3).await;
    let ada = p.user("ada").await;
    let mut feed = p.subscribe("g");
    let (guild, channel) = p.guild(ada, "engines").await;
    let (dispatch, d) = event(&mut feed, "GUILD_MEMBER_ADD").await;
    assert_eq!((dispatch.to, &d["guild_id"], id(&d["user"])), (Audience::Guild(guild), &json!(guild), ada));
    let (state, _) = p.storage.guild(guild).await.unwrap().unwrap();
    assert_eq!(state.roles[&guild].permissions, Permissions::EVERYONE);
    assert_eq!(state.channels[&channel].name.as_deref(), Some("general"));
    assert_eq!(p.storage.guilds_of(ada).await.unwrap(), [guild]);
    assert_eq!(p.storage.channel_location(channel).await.unwrap(), Some(ChannelLocation::Guild(guild)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_event_includes_member_guild_and_mentions() {
    let p = Process::standalone(1).await;
    let (ada, bob) = (p.user("ada").await, p.user("bob").await);
    let (guild, channel) = p.guild(ada, "engines").await;
    p.join(guild, bob).await;
    let mut feed = p.subscribe("g");
    let role = RoleFields { name: Some("crew".to_owned()), mentionable: Some(true), ..RoleFields::default() };
    let role = id(&p.ok(ada, Command::CreateRole { guild, role }).await);
    let quieter = Permissions::EVERYONE.without(Permissions::MENTION_EVERYONE);
    let change = RoleFields { permissions: Some(quieter), ..RoleFields::default() };
    p.ok(ada, Command::UpdateRole { guild, role: guild, change }).await;
    let text = format!("<@{ada}> <@&{role}> <@77> @everyone");
    let first = p.send(bob, channel, &text).await.unwrap();
    let (dispatch, d) = event(&mut feed, "MESSAGE_CREATE").await;
    assert_eq!((dispatch.author, dispatch.mentions), (Some(bob), vec![ada]));
    assert_eq!(dispatch.to, Audience::Channel { guild, channel });
    assert_eq!((&d["guild_id"], &d["channel_type"]), (&json!(guild), &json!(0)));
    assert!(d["member"]["joined_at"].is_string() && d["member"].get("user").is_none());
    assert_eq!((&d["mention_roles"], &d["mention_everyone"]), (&json!([role]), &json!(false)));
    // The owner can mention everyone unless `allowed_mentions` forbids it. A reply mentions the original
    // author.
    let quiet = json!({ "parse": ["users"], "replied_user": true });
    let mut reply = MessageFields { reply_to: Some(first), ..fields("@everyone") };
    for (allowed, everyone) in [(None, true), (Some(quiet), false)] {
        reply.allowed_mentions = allowed;
        let command = Command::CreateMessage { channel, message: reply.clone() };
        let response = p.ok(ada, command).await;
        assert_eq!((&response["mention_everyone"], id(&response["mentions"][0])), (&json!(everyone), bob));
        assert_eq!((&response["type"], id(&response["referenced_message"])), (&json!(19), first));
        assert!(response.get("guild_id").is_none());
    }
    // Reply to a deleted message.
    p.ok(bob, Command::DeleteMessage { channel, message: first }).await;
    let plain = p.ok(ada, Command::CreateMessage { channel, message: reply.clone() }).await;
    assert_eq!(plain["type"], 0);
    reply.fail_if_not_exists = true;
    let rejected = p.err(ada, Command::CreateMessage { channel, message: reply }).await;
    assert_eq!(rejected.code(), 50035);
    assert_eq!(p.send(ada, channel, "").await, Err(ApiError::EmptyMessage));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_mode_limits_members_but_not_moderators() {
    let p = Process::standalone(1).await;
    let (ada, bob) = (p.user("ada").await, p.user("bob").await);
    let (guild, channel) = p.guild(ada, "engines").await;
    p.join(guild, bob).await;
    let change = ChannelFields { rate_limit_per_user: Some(60), ..ChannelFields::default() };
    p.ok(ada, Command::UpdateChannel { channel, change }).await;
    for _ in 0..3 {
        p.send(ada, channel, "as often as I like").await.unwrap();
    }
    p.send(bob, channel, "once").await.unwrap();
    let Err(ApiError::SlowMode { retry_after }) = p.send(bob, channel, "twice").await else {
        panic!("expected a slow mode error");
    };
    assert!((50.0..=60.0).contains(&retry_after), "{retry_after}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_support_edits_reactions_pins_and_deletion() {
    let p = Process::standalone(1).await;
    let (ada, bob) = (p.user("ada").await, p.user("bob").await);
    let (guild, channel) = p.guild(ada, "engines").await;
    p.join(guild, bob).await;
    let mut feed = p.subscribe("g");
    let message_id = p.send(bob, channel, "one").await.unwrap();
    let edit = |flags, content: Option<&str>| Command::UpdateMessage {
        attachments: None,
        channel,
        message: message_id,
        content: content.map(str::to_owned),
        embeds: None,
        components: None,
        flags,
        allowed_mentions: None,
    };
    let edited = p.ok(bob, edit(None, Some("two"))).await;
    assert_eq!((&edited["content"], edited["edited_timestamp"].is_string()), (&json!("two"), true));
    assert_eq!(p.err(bob, edit(None, Some(""))).await, ApiError::EmptyMessage);
    // Suppressing another user's embeds requires MANAGE_MESSAGES.
    p.ok(ada, edit(Some(4), None)).await;
    let (_, d) = event(&mut feed, "MESSAGE_UPDATE").await;
    assert_eq!((id(&d), &d["content"], &d["guild_id"]), (message_id, &json!("two"), &json!(guild)));

    let react = |emoji: &str| Command::AddReaction { channel, message: message_id, emoji: emoji.to_owned() };
    p.ok(ada, react("👍")).await;
    assert_eq!(p.as_user(ada, react("👍")).await.unwrap().at, None);
    assert_eq!(p.err(ada, react("name:123")).await, ApiError::UnknownEmoji);
    assert_eq!(p.err(ada, react("👍👎")).await, ApiError::UnknownEmoji);
    let (_, d) = event(&mut feed, "MESSAGE_REACTION_ADD").await;
    assert_eq!((&d["user_id"], &d["emoji"]["name"], &d["type"]), (&json!(ada), &json!("👍"), &json!(0)));
    assert_eq!((&d["message_author_id"], id(&d["member"]["user"])), (&json!(bob), ada));
    for n in 0..19u32 {
        let emoji = char::from_u32(0x1F600 + n).unwrap().to_string();
        p.ok(bob, react(&emoji)).await;
    }
    assert_eq!(p.err(bob, react("🎉")).await, ApiError::TooManyReactions);
    p.ok(bob, react("👍")).await;
    let remove = |emoji: Option<&str>, user| Command::RemoveReactions {
        channel,
        message: message_id,
        emoji: emoji.map(str::to_owned),
        user,
    };
    p.ok(bob, remove(Some("👍"), Some(bob))).await;
    let (_, d) = event(&mut feed, "MESSAGE_REACTION_REMOVE").await;
    assert_eq!((&d["user_id"], d.get("member")), (&json!(bob), None));
    p.ok(ada, remove(Some("👍"), None)).await;
    event(&mut feed, "MESSAGE_REACTION_REMOVE_EMOJI").await;
    p.ok(ada, remove(None, None)).await;
    event(&mut feed, "MESSAGE_REACTION_REMOVE_ALL").await;
    let stored =
        p.storage.message(ChannelLocation::Guild(guild), channel, message_id, ada).await.unwrap().unwrap();
    assert!(stored.reactions.is_empty());

    p.ok(ada, Command::Pin { channel, message: message_id, pinned: true }).await;
    let (_, d) = event(&mut feed, "CHANNEL_PINS_UPDATE").await;
    assert!(d["last_pin_timestamp"].is_string());
    assert_eq!(event(&mut feed, "MESSAGE_UPDATE").await.1["pinned"], true);
    assert_eq!(p.storage.pins(ChannelLocation::Guild(guild), channel, ada, None, 50).await.unwrap().len(), 1);

    let one_more = p.send(bob, channel, "another").await.unwrap();
    let bulk_delete = |messages| Command::DeleteMessages { channel, messages };
    assert_eq!(p.err(ada, bulk_delete(vec![message_id])).await, ApiError::BulkDelete(BulkDeleteError::Count));
    assert_eq!(
        p.err(ada, bulk_delete(vec![message_id, Id(5)])).await,
        ApiError::BulkDelete(BulkDeleteError::TooOld)
    );
    // An unknown id is skipped.
    p.ok(ada, bulk_delete(vec![message_id, one_more, Id(one_more.0 + 1)])).await;
    let (_, d) = event(&mut feed, "MESSAGE_DELETE_BULK").await;
    assert_eq!(d["ids"], json!([message_id, one_more]));
    let delete = Command::DeleteMessage { channel, message: message_id };
    assert_eq!(p.err(bob, delete).await, ApiError::UnknownMessage);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_join_by_invite_leave_and_get_banned() {
    let p = Process::standalone(3).await;
    let (ada, bob, eve) = (p.user("ada").await, p.user("bob").await, p.user("eve").await);
    let (guild, channel) = p.guild(ada, "engines").await;
    let mut feed = p.subscribe("g");
    let create = |unique| Command::CreateInvite { channel, max_age: 600, max_uses: 1, unique };
    let first = p.ok(ada, create(false)).await;
    let same = p.ok(ada, create(false)).await;
    let other = p.ok(ada, create(true)).await;
    assert_eq!(first["code"], same["code"]);
    assert_ne!(first["code"], other["code"]);
    assert_eq!((&first["guild"]["name"], id(&first["channel"])), (&json!("engines"), channel));
    let (_, d) = event(&mut feed, "INVITE_CREATE").await;
    assert!(d["expires_at"].is_string() && d["code"] == first["code"]);
    let accept = |invite: &Value| Command::UseInvite { code: invite["code"].as_str().unwrap().to_owned() };
    p.ok(bob, accept(&first)).await;
    assert_eq!(id(&event(&mut feed, "GUILD_MEMBER_ADD").await.1["user"]), bob);
    // The invite had a single use.
    assert_eq!(p.err(eve, accept(&first)).await, ApiError::UnknownInvite);
    let message_id = p.send(bob, channel, "hello").await.unwrap();
    p.ok(ada, Command::Ban { guild, user: bob, delete_message_seconds: 600, reason: None }).await;
    assert_eq!(id(&event(&mut feed, "GUILD_BAN_ADD").await.1["user"]), bob);
    assert_eq!(id(&event(&mut feed, "GUILD_MEMBER_REMOVE").await.1["user"]), bob);
    assert_eq!(event(&mut feed, "MESSAGE_DELETE_BULK").await.1["ids"], json!([message_id]));
    assert_eq!(p.err(bob, accept(&other)).await, ApiError::Banned);
    p.ok(ada, Command::Unban { guild, user: bob }).await;
    assert_eq!(p.err(ada, Command::Unban { guild, user: bob }).await, ApiError::UnknownBan);
    p.ok(bob, accept(&other)).await;
    p.ok(bob, Command::RemoveMember { guild, user: bob }).await;
    assert_eq!(p.send(bob, channel, "hello").await, Err(ApiError::UnknownChannel));
    eventually("the lookup row is deleted", async || p.storage.guilds_of(bob).await.unwrap().is_empty())
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn roles_and_overwrites_cannot_escalate_permissions() {
    let p = Process::standalone(1).await;
    let (ada, bob) = (p.user("ada").await, p.user("bob").await);
    let (guild, channel) = p.guild(ada, "engines").await;
    p.join(guild, bob).await;
    let role = |permissions, position| RoleFields {
        permissions: Some(permissions),
        position: Some(position),
        ..RoleFields::default()
    };
    let create = |role| Command::CreateRole { guild, role };
    let permissions = Permissions::MANAGE_ROLES.with(Permissions::MANAGE_CHANNELS);
    let steward = id(&p.ok(ada, create(role(permissions, 3))).await);
    p.ok(ada, Command::SetMemberRole { guild, user: bob, role: steward, has: true }).await;
    // Bob can create roles below his own, with permissions that he has.
    let mine = id(&p.ok(bob, create(role(Permissions::MANAGE_CHANNELS, 2))).await);
    for (invalid, reason) in [
        (role(Permissions::BAN_MEMBERS, 1), "more than he has"),
        (role(Permissions::ADMINISTRATOR, 1), "everything"),
        (role(Permissions::NONE, 4), "above his own"),
    ] {
        assert_eq!(p.err(bob, create(invalid)).await, ApiError::MissingPermissions, "{reason}");
    }
    let change = |role, change| Command::UpdateRole { guild, role, change };
    for (role, invalid) in [
        (mine, role(Permissions::KICK_MEMBERS, 2)),
        (mine, role(Permissions::MANAGE_CHANNELS, 4)),
        (steward, role(permissions, 3)),
        (guild, role(Permissions::EVERYONE.with(Permissions::ADMINISTRATOR), 0)),
    ] {
        assert_eq!(p.err(bob, change(role, invalid)).await, ApiError::MissingPermissions);
    }
    let overwrite = |id, kind, allow| Command::SetOverwrite {
        channel,
        overwrite: Overwrite { id, kind, allow, deny: Permissions::NONE },
    };
    let rejected = p.as_user(bob, overwrite(bob, Overwrite::MEMBER, Permissions::MANAGE_MESSAGES)).await;
    assert_eq!(rejected.unwrap_err(), ApiError::MissingPermissions);
    p.ok(bob, overwrite(mine, Overwrite::ROLE, Permissions::MANAGE_CHANNELS)).await;
    let rejected = p.as_user(ada, overwrite(Id(5), Overwrite::ROLE, Permissions::NONE)).await;
    assert_eq!(rejected.unwrap_err(), ApiError::UnknownRole);
    // A deleted role is removed from members and channels.
    p.ok(ada, Command::SetMemberRole { guild, user: bob, role: mine, has: true }).await;
    p.ok(bob, Command::DeleteRole { guild, role: mine }).await;
    let member = Command::UpdateMember {
        guild,
        user: bob,
        nick: Patch::Set("b".to_owned()),
        roles: None,
        timeout: Patch::Keep,
    };
    assert_eq!(p.ok(bob, member).await["roles"], json!([steward]));
    assert_eq!(p.err(ada, Command::DeleteRole { guild, role: mine }).await, ApiError::UnknownRole);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_a_category_keeps_its_channels() {
    let (p, ada, guild, general) = Process::with_guild(1).await;
    let create = |name: &str, kind, parent_id| Command::CreateChannel {
        guild,
        channel: ChannelFields {
            name: Some(name.to_owned()),
            kind: Some(kind),
            parent_id,
            ..ChannelFields::default()
        },
    };
    let category = id(&p.ok(ada, create("c", Channel::CATEGORY, Patch::Keep)).await);
    let inside = create("inside", Channel::TEXT, Patch::Set(category));
    let inside = id(&p.ok(ada, inside).await);
    for invalid in [create("x", Channel::TEXT, Patch::Set(general)), create("x", 9, Patch::Keep)] {
        assert_eq!(p.err(ada, invalid).await.code(), 50035);
    }
    assert_eq!(p.send(ada, category, "hello").await, Err(ApiError::WrongChannelType));
    let mut feed = p.subscribe("g");
    p.ok(ada, Command::DeleteChannel { channel: category }).await;
    p.ok(ada, Command::DeleteChannel { channel: general }).await;
    assert_eq!(id(&event(&mut feed, "CHANNEL_DELETE").await.1), category);
    assert_eq!(event(&mut feed, "CHANNEL_UPDATE").await.1["parent_id"], Value::Null);
    assert_eq!(event(&mut feed, "GUILD_UPDATE").await.1["system_channel_id"], Value::Null);
    let (state, _) = p.storage.guild(guild).await.unwrap().unwrap();
    assert_eq!(state.channels.keys().copied().collect::<Vec<_>>(), [inside]);
    assert_eq!((state.channels[&inside].parent_id, state.guild.system_channel_id), (None, None));
    assert_eq!(p.send(ada, general, "hello").await, Err(ApiError::UnknownChannel));
    p.ok(ada, Command::DeleteGuild { guild }).await;
    event(&mut feed, "GUILD_DELETE").await;
    assert_eq!(p.send(ada, inside, "hello").await, Err(ApiError::UnknownChannel));
    assert_eq!(p.err(ada, Command::DeleteGuild { guild }).await, ApiError::UnknownGuild);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn direct_messages_are_private_to_two_users() {
    let p = Process::standalone(3).await;
    let (ada, bob, eve) = (p.user("ada").await, p.user("bob").await, p.user("eve").await);
    p.join(p.guild(ada, "engines").await.0, bob).await;
    let mut feed = p.subscribe("g");
    let open = |recipient| Command::OpenDirect { recipient };
    // Opening from both sides concurrently yields one channel.
    let (one, two) = tokio::join!(p.as_user(ada, open(bob)), p.as_user(bob, open(ada)));
    let (one, two) = (body(&one.unwrap()), body(&two.unwrap()));
    let channel = id(&one);
    assert_eq!((id(&two), &one["type"]), (channel, &json!(1)));
    assert_eq!((id(&one["recipients"][0]), id(&two["recipients"][0])), (bob, ada));
    let mut dispatches = [event(&mut feed, "CHANNEL_CREATE").await, event(&mut feed, "CHANNEL_CREATE").await];
    dispatches.sort_by_key(|(_, d)| id(&d["recipients"][0]));
    assert_eq!(
        (&dispatches[0].0.to, &dispatches[1].0.to),
        (&Audience::Users(vec![bob]), &Audience::Users(vec![ada]))
    );
    let message_id = p.send(ada, channel, "hello").await.unwrap();
    let (dispatch, d) = event(&mut feed, "MESSAGE_CREATE").await;
    assert_eq!((dispatch.to, &d["channel_type"]), (Audience::Users(vec![ada, bob]), &json!(1)));
    assert!(d.get("guild_id").is_none() && d.get("member").is_none());
    assert_eq!(p.send(eve, channel, "me too").await, Err(ApiError::UnknownChannel));
    let edit = Command::DeleteMessage { channel, message: message_id };
    assert_eq!(p.err(bob, edit).await, ApiError::MissingPermissions);
    p.ok(bob, Command::Pin { channel, message: message_id, pinned: true }).await;
    let rejected = p.as_user(bob, Command::UpdateChannel { channel, change: ChannelFields::default() }).await;
    assert_eq!(rejected.unwrap_err(), ApiError::WrongChannelType);
    // A closed DM is hidden until the next message.
    assert_eq!(p.storage.directs_of(bob).await.unwrap().len(), 1);
    p.ok(bob, Command::DeleteChannel { channel }).await;
    assert!(p.storage.directs_of(bob).await.unwrap().is_empty());
    p.send(ada, channel, "are you there?").await.unwrap();
    assert_eq!(p.storage.directs_of(bob).await.unwrap().len(), 1);
    assert_eq!(p.err(ada, open(ada)).await, ApiError::CannotMessageUser);
    assert_eq!(p.err(ada, open(Id(5))).await, ApiError::UnknownUser);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn profile_changes_propagate_and_usernames_stay_unique() {
    let p = Process::standalone(3).await;
    let (ada, bob) = (p.user("ada").await, p.user("bob").await);
    let (guild, channel) = p.guild(ada, "engines").await;
    p.join(guild, bob).await;
    let direct = id(&p.ok(ada, Command::OpenDirect { recipient: bob }).await);
    let mut feed = p.subscribe("g");
    let rename = |name: &str| Command::UpdateUser {
        avatar: Patch::Keep,
        username: Some(name.to_owned()),
        global_name: Patch::Keep,
    };
    assert_eq!(p.err(ada, rename("BOB")).await.code(), 50035);
    p.ok(ada, rename("countess")).await;
    let (dispatch, d) = event(&mut feed, "USER_UPDATE").await;
    assert_eq!((dispatch.to, &d["username"]), (Audience::Users(vec![ada]), &json!("countess")));
    let mut replay = p.subscribe("again");
    assert_eq!(event(&mut replay, "GUILD_MEMBER_UPDATE").await.1["user"]["username"], "countess");
    let response = p.ok(ada, message(channel, "hello")).await;
    assert_eq!(response["author"]["username"], "countess");
    let response = p.ok(ada, message(direct, "hello")).await;
    assert_eq!(response["author"]["username"], "countess");
    let (state, _) = p.storage.guild(guild).await.unwrap().unwrap();
    assert_eq!(state.members[&ada].user.username, "countess");
    // The old name is free, the new one is not.
    p.user("ada").await;
    p.err(bob, rename("Countess")).await;
    let twice = Command::CreateUser { username: "bob".to_owned(), global_name: None, bot: false };
    assert_eq!(p.as_operator(twice).await.unwrap_err().code(), 50035);
    // Rename and rename back.
    p.ok(bob, rename("robert")).await;
    p.ok(bob, rename("bob")).await;
    p.user("robert").await;
    p.err(bob, rename("robert")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resource_limits_are_enforced() {
    let data = tempdir().unwrap();
    let limits = Limits {
        channels_max: 2,
        roles_max: 2,
        members_max: 2,
        invites_max: 1,
        guilds_max: 2,
        ..Limits::default()
    };
    let p = Process::start_with(data.path(), 1, limits).await;
    let (ada, bob, eve) = (p.user("ada").await, p.user("bob").await, p.user("eve").await);
    let (guild, channel) = p.guild(ada, "engines").await;
    p.join(guild, bob).await;
    p.channel(guild, "second").await;
    p.ok(ada, Command::CreateRole { guild, role: RoleFields::default() }).await;
    let invite = |unique| Command::CreateInvite { channel, max_age: 0, max_uses: 0, unique };
    let code = p.ok(ada, invite(true)).await["code"].as_str().unwrap().to_owned();
    p.guild(ada, "second").await;
    let one_more = ChannelFields { name: Some("third".to_owned()), ..ChannelFields::default() };
    for (requester, command, expected) in [
        (ada, Command::CreateChannel { guild, channel: one_more }, 30013),
        (ada, Command::CreateRole { guild, role: RoleFields::default() }, 30005),
        (ada, invite(true), 30016),
        (ada, Command::CreateGuild { name: "third".to_owned(), owner: None }, 30001),
        (eve, Command::UseInvite { code }, 30019),
    ] {
        let rejected = p.err(requester, command.clone()).await;
        assert_eq!(rejected.code(), expected, "{command:?}: {rejected}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_invite_deletes_expired_and_used_up_ones() {
    let p = Process::standalone(3).await;
    let (ada, bob) = (p.user("ada").await, p.user("bob").await);
    let (guild, channel) = p.guild(ada, "engines").await;
    let create = async |max_age, max_uses| {
        let command = Command::CreateInvite { channel, max_age, max_uses, unique: true };
        p.ok(ada, command).await["code"].as_str().unwrap().to_owned()
    };
    let (expired, used_up, valid) = (create(1, 0).await, create(0, 1).await, create(0, 0).await);
    p.ok(bob, Command::UseInvite { code: used_up.clone() }).await;
    p.clock.advance_wall(std::time::Duration::from_secs(1));
    create(0, 0).await;
    let commits = async |hk, op| {
        let batch = Batch { hk, key: None, owned: None, ops: vec![op], tell: Vec::new() };
        Committed::from_written(p.storage.write(batch, Deadline::after(p.clock.now(), TIMEOUT)).await).is_ok()
    };
    for (code, is_kept) in [(expired, false), (used_up, false), (valid, true)] {
        // Reads skip invalid invites, so probe with writes whose outcome depends on the row.
        let has_row = commits(hk_guild(guild), ops::invite_delete(guild, &code)).await;
        let has_lookup = !commits(hk_invite(&code), ops::invite_lookup_put(&code, Id(1))).await;
        assert_eq!((has_row, has_lookup), (is_kept, is_kept));
    }
}
