//! Authorization matrix: every route is called with no token, with a forged token, and as a non-member, a
//! member blocked from the channel, an ordinary member and the guild owner.

use std::collections::BTreeSet;

use seawall_chat::api;
use serde_json::{Value, json};

use self::Payload::{
    Command, Commands, Content, Days, Empty, Messages, Name, Nick, Overwrite, Positions, Recipient, Thread,
};
use crate::rest_support::{Account, Chat, chat, text};

/// HTTP status and Discord error code, which is 0 on success.
type Code = (u16, u64);

const OK: Code = (200, 0);
const CREATED: Code = (201, 0);
const NO_CONTENT: Code = (204, 0);
const NO_GUILD: Code = (404, 10004);
const NO_CHANNEL: Code = (404, 10003);
const NO_WEBHOOK: Code = (404, 10015);
const NO_ACCESS: Code = (403, 50001);
const NO_PERMISSION: Code = (403, 50013);

/// The request body to send.
#[derive(Clone, Copy)]
enum Payload {
    Empty,
    Name,
    Content,
    Nick,
    Overwrite,
    Positions,
    Messages,
    Recipient,
    Days,
    Command,
    Commands,
    Thread,
}

struct Row {
    method: &'static str,
    path: &'static str,
    payload: Payload,
    outsider: Code,
    blocked: Code,
    member: Code,
    owner: Code,
}

const fn row(method: &'static str, path: &'static str, payload: Payload, codes: [Code; 4]) -> Row {
    let [outsider, blocked, member, owner] = codes;
    Row { method, path, payload, outsider, blocked, member, owner }
}

/// Allowed for any authenticated user.
const fn open(method: &'static str, path: &'static str, payload: Payload, code: Code) -> Row {
    row(method, path, payload, [code; 4])
}

/// Allowed for the application in the path, which is the owner's.
const fn application(method: &'static str, path: &'static str, payload: Payload, code: Code) -> Row {
    row(method, path, payload, [NO_ACCESS, NO_ACCESS, NO_ACCESS, code])
}

/// Allowed for any guild member.
const fn in_guild(method: &'static str, path: &'static str, payload: Payload, code: Code) -> Row {
    row(method, path, payload, [NO_GUILD, code, code, code])
}

/// Needs a guild permission.
const fn manage(method: &'static str, path: &'static str, payload: Payload, code: Code) -> Row {
    row(method, path, payload, [NO_GUILD, NO_PERMISSION, NO_PERMISSION, code])
}

/// Allowed for any member with access to the channel.
const fn in_channel(method: &'static str, path: &'static str, payload: Payload, code: Code) -> Row {
    row(method, path, payload, [NO_CHANNEL, NO_ACCESS, code, code])
}

/// Needs a channel permission.
const fn manage_channel(method: &'static str, path: &'static str, payload: Payload, code: Code) -> Row {
    row(method, path, payload, [NO_CHANNEL, NO_ACCESS, NO_PERMISSION, code])
}

const ROUTES: &[Row] = &[
    open("GET", "/files/limits", Empty, OK),
    open("GET", "/push/key", Empty, OK),
    open("GET", "/users/@me/push-subscriptions", Empty, OK),
    open("POST", "/users/@me/push-subscriptions", Name, (400, 50035)),
    open("DELETE", "/users/@me/push-subscriptions/{subscription_id}", Empty, (404, 0)),
    open("GET", "/gateway/bot", Empty, OK),
    open("GET", "/oauth2/applications/@me", Empty, OK),
    open("GET", "/applications/@me", Empty, OK),
    open("GET", "/applications", Empty, OK),
    row("GET", "/applications/{application_id}", Empty, [NO_PERMISSION, NO_PERMISSION, NO_PERMISSION, OK]),
    // No caller here owns a bot or is a server administrator; `access::administration` has both.
    open("POST", "/applications", Empty, NO_PERMISSION),
    open("PATCH", "/applications/{application_id}", Empty, NO_PERMISSION),
    open("POST", "/applications/{application_id}/bot/reset", Empty, NO_PERMISSION),
    open("POST", "/applications/{application_id}/delete", Empty, NO_PERMISSION),
    open("PATCH", "/server", Empty, NO_PERMISSION),
    open("GET", "/server/users", Empty, NO_PERMISSION),
    open("PATCH", "/server/users/{user_id}", Empty, NO_PERMISSION),
    open("POST", "/server/users/{user_id}/deactivate", Empty, NO_PERMISSION),
    open("POST", "/server/users/{user_id}/reactivate", Empty, NO_PERMISSION),
    open("POST", "/server/users/{user_id}/password-reset", Empty, NO_PERMISSION),
    open("GET", "/server", Empty, OK),
    manage("GET", "/guilds/{guild_id}/audit-logs", Empty, OK),
    application("GET", "/applications/{application_id}/commands", Empty, OK),
    row(
        "GET",
        "/applications/{application_id}/guilds/{guild_id}/commands",
        Empty,
        [NO_GUILD, NO_ACCESS, NO_ACCESS, OK],
    ),
    application("PUT", "/applications/{application_id}/commands", Commands, OK),
    row(
        "PUT",
        "/applications/{application_id}/guilds/{guild_id}/commands",
        Commands,
        [NO_GUILD, NO_ACCESS, NO_ACCESS, OK],
    ),
    application("POST", "/applications/{application_id}/commands", Command, CREATED),
    row(
        "POST",
        "/applications/{application_id}/guilds/{guild_id}/commands",
        Command,
        [NO_GUILD, NO_ACCESS, NO_ACCESS, CREATED],
    ),
    application("GET", "/applications/{application_id}/commands/{command_id}", Empty, OK),
    row(
        "GET",
        "/applications/{application_id}/guilds/{guild_id}/commands/{command_id}",
        Empty,
        [NO_GUILD, NO_ACCESS, NO_ACCESS, OK],
    ),
    application("PATCH", "/applications/{application_id}/commands/{command_id}", Command, OK),
    row(
        "PATCH",
        "/applications/{application_id}/guilds/{guild_id}/commands/{command_id}",
        Command,
        [NO_GUILD, NO_ACCESS, NO_ACCESS, OK],
    ),
    application("DELETE", "/applications/{application_id}/commands/{command_id}", Empty, NO_CONTENT),
    row(
        "DELETE",
        "/applications/{application_id}/guilds/{guild_id}/commands/{command_id}",
        Empty,
        [NO_GUILD, NO_ACCESS, NO_ACCESS, NO_CONTENT],
    ),
    in_guild("GET", "/guilds/{guild_id}/application-command-index", Empty, OK),
    in_channel("GET", "/channels/{channel_id}/application-command-index", Empty, OK),
    // The channel is in the body; `bots_commands` covers who may invoke a command.
    open("POST", "/interactions", Empty, (400, 50035)),
    manage_channel("POST", "/channels/{channel_id}/webhooks", Name, OK),
    manage_channel("GET", "/channels/{channel_id}/webhooks", Empty, OK),
    manage("GET", "/guilds/{guild_id}/webhooks", Empty, OK),
    row("GET", "/webhooks/{webhook_id}", Empty, [NO_WEBHOOK, NO_PERMISSION, NO_PERMISSION, OK]),
    row("PATCH", "/webhooks/{webhook_id}", Name, [NO_WEBHOOK, NO_ACCESS, NO_PERMISSION, OK]),
    row("DELETE", "/webhooks/{webhook_id}", Empty, [NO_WEBHOOK, NO_ACCESS, NO_PERMISSION, NO_CONTENT]),
    in_channel("POST", "/channels/{channel_id}/threads", Thread, CREATED),
    row(
        "POST",
        "/channels/{channel_id}/messages/{message_id}/threads",
        Name,
        [NO_CHANNEL, NO_ACCESS, CREATED, (400, 160_004)],
    ),
    in_channel("GET", "/channels/{channel_id}/threads/archived/public", Empty, OK),
    // The channel is a thread.
    in_channel("GET", "/channels/{channel_id}/thread-members", Empty, OK),
    in_channel("GET", "/channels/{channel_id}/thread-members/{user_id}", Empty, (404, 10007)),
    in_channel("PUT", "/channels/{channel_id}/thread-members/{user_id}", Empty, NO_CONTENT),
    manage_channel("DELETE", "/channels/{channel_id}/thread-members/{user_id}", Empty, NO_CONTENT),
    open("GET", "/voice/regions", Empty, OK),
    open("GET", "/soundboard-default-sounds", Empty, OK),
    in_guild("GET", "/guilds/{guild_id}/emojis", Empty, OK),
    in_guild("GET", "/guilds/{guild_id}/stickers", Empty, OK),
    in_guild("GET", "/guilds/{guild_id}/threads/active", Empty, OK),
    open("GET", "/users/@me", Empty, OK),
    open("PATCH", "/users/@me", Empty, OK),
    open("GET", "/users/{user_id}", Empty, OK),
    open("GET", "/users/@me/guilds", Empty, OK),
    in_guild("GET", "/users/@me/guilds/{guild_id}/member", Empty, OK),
    // The owner cannot leave its own guild.
    row("DELETE", "/users/@me/guilds/{guild_id}", Empty, [NO_GUILD, NO_CONTENT, NO_CONTENT, (403, 50013)]),
    open("GET", "/users/@me/channels", Empty, OK),
    open("GET", "/users/@me/read-states", Empty, OK),
    in_guild("GET", "/users/@me/guilds/{guild_id}/read-states", Empty, OK),
    open("GET", "/users/@me/mentions", Empty, OK),
    in_guild("GET", "/users/@me/guilds/{guild_id}/settings", Empty, OK),
    in_guild("PATCH", "/users/@me/guilds/{guild_id}/settings", Name, OK),
    in_channel("POST", "/channels/{channel_id}/messages/{message_id}/ack", Empty, OK),
    row("POST", "/users/@me/channels", Recipient, [(403, 50007), OK, OK, OK]),
    open("GET", "/users/@me/retention", Empty, OK),
    open("PUT", "/users/@me/retention", Days, OK),
    // The owner has to transfer its guild first.
    row("POST", "/users/@me/delete", Empty, [NO_CONTENT, NO_CONTENT, NO_CONTENT, (400, 40011)]),
    in_guild("GET", "/guilds/{guild_id}/retention", Empty, OK),
    manage("PUT", "/guilds/{guild_id}/retention", Days, OK),
    open("POST", "/guilds", Name, CREATED),
    in_guild("GET", "/guilds/{guild_id}", Empty, OK),
    manage("PATCH", "/guilds/{guild_id}", Name, OK),
    manage("DELETE", "/guilds/{guild_id}", Empty, NO_CONTENT),
    manage("GET", "/guilds/{guild_id}/bans", Empty, OK),
    manage("GET", "/guilds/{guild_id}/bans/{user_id}", Empty, (404, 10026)),
    manage("PUT", "/guilds/{guild_id}/bans/{user_id}", Empty, NO_CONTENT),
    manage("DELETE", "/guilds/{guild_id}/bans/{user_id}", Empty, (404, 10026)),
    in_guild("GET", "/guilds/{guild_id}/members", Empty, OK),
    in_guild("GET", "/guilds/{guild_id}/members/search", Empty, OK),
    in_guild("PATCH", "/guilds/{guild_id}/members/@me", Nick, OK),
    in_guild("PATCH", "/guilds/{guild_id}/members/@me/nick", Nick, OK),
    in_guild("GET", "/guilds/{guild_id}/members/{user_id}", Empty, OK),
    manage("PUT", "/guilds/{guild_id}/members/{user_id}", Empty, NO_PERMISSION),
    manage("PATCH", "/guilds/{guild_id}/members/{user_id}", Nick, OK),
    manage("DELETE", "/guilds/{guild_id}/members/{user_id}", Empty, NO_CONTENT),
    manage("PUT", "/guilds/{guild_id}/members/{user_id}/roles/{role_id}", Empty, NO_CONTENT),
    manage("DELETE", "/guilds/{guild_id}/members/{user_id}/roles/{role_id}", Empty, NO_CONTENT),
    in_guild("GET", "/guilds/{guild_id}/roles", Empty, OK),
    manage("POST", "/guilds/{guild_id}/roles", Name, OK),
    manage("PATCH", "/guilds/{guild_id}/roles", Positions, OK),
    in_guild("GET", "/guilds/{guild_id}/roles/{role_id}", Empty, OK),
    manage("PATCH", "/guilds/{guild_id}/roles/{role_id}", Name, OK),
    manage("DELETE", "/guilds/{guild_id}/roles/{role_id}", Empty, NO_CONTENT),
    in_channel("GET", "/channels/{channel_id}", Empty, OK),
    manage_channel("PATCH", "/channels/{channel_id}", Name, OK),
    manage_channel("DELETE", "/channels/{channel_id}", Empty, OK),
    manage_channel("PUT", "/channels/{channel_id}/permissions/{overwrite_id}", Overwrite, NO_CONTENT),
    manage_channel("DELETE", "/channels/{channel_id}/permissions/{overwrite_id}", Empty, NO_CONTENT),
    in_channel("POST", "/channels/{channel_id}/typing", Empty, NO_CONTENT),
    in_channel("PUT", "/channels/{channel_id}/recipients/{user_id}", Empty, (400, 50024)),
    in_channel("DELETE", "/channels/{channel_id}/recipients/{user_id}", Empty, (400, 50024)),
    in_guild("GET", "/guilds/{guild_id}/channels", Empty, OK),
    manage("POST", "/guilds/{guild_id}/channels", Name, CREATED),
    manage("PATCH", "/guilds/{guild_id}/channels", Positions, NO_CONTENT),
    manage("GET", "/guilds/{guild_id}/invites", Empty, OK),
    manage_channel("GET", "/channels/{channel_id}/invites", Empty, OK),
    in_channel("POST", "/channels/{channel_id}/invites", Empty, OK),
    open("GET", "/invites/{code}", Empty, OK),
    open("POST", "/invites/{code}", Empty, OK),
    row("DELETE", "/invites/{code}", Empty, [(404, 10006), NO_PERMISSION, NO_PERMISSION, OK]),
    in_channel("GET", "/channels/{channel_id}/messages", Empty, OK),
    in_channel("POST", "/channels/{channel_id}/messages", Content, OK),
    manage_channel("POST", "/channels/{channel_id}/messages/bulk-delete", Messages, NO_CONTENT),
    in_channel("GET", "/channels/{channel_id}/messages/pins", Empty, OK),
    manage_channel("PUT", "/channels/{channel_id}/messages/pins/{message_id}", Empty, NO_CONTENT),
    manage_channel("DELETE", "/channels/{channel_id}/messages/pins/{message_id}", Empty, NO_CONTENT),
    in_channel("GET", "/channels/{channel_id}/messages/{message_id}", Empty, OK),
    // The messages are the owner's.
    row(
        "PATCH",
        "/channels/{channel_id}/messages/{message_id}",
        Content,
        [NO_CHANNEL, NO_ACCESS, (403, 50005), OK],
    ),
    manage_channel("DELETE", "/channels/{channel_id}/messages/{message_id}", Empty, NO_CONTENT),
    in_channel("GET", "/channels/{channel_id}/pins", Empty, OK),
    manage_channel("PUT", "/channels/{channel_id}/pins/{message_id}", Empty, NO_CONTENT),
    manage_channel("DELETE", "/channels/{channel_id}/pins/{message_id}", Empty, NO_CONTENT),
    manage_channel("DELETE", "/channels/{channel_id}/messages/{message_id}/reactions", Empty, NO_CONTENT),
    in_channel("GET", "/channels/{channel_id}/messages/{message_id}/reactions/{emoji}", Empty, OK),
    manage_channel(
        "DELETE",
        "/channels/{channel_id}/messages/{message_id}/reactions/{emoji}",
        Empty,
        NO_CONTENT,
    ),
    in_channel(
        "PUT",
        "/channels/{channel_id}/messages/{message_id}/reactions/{emoji}/@me",
        Empty,
        NO_CONTENT,
    ),
    in_channel(
        "DELETE",
        "/channels/{channel_id}/messages/{message_id}/reactions/{emoji}/@me",
        Empty,
        NO_CONTENT,
    ),
    manage_channel(
        "DELETE",
        "/channels/{channel_id}/messages/{message_id}/reactions/{emoji}/{user_id}",
        Empty,
        NO_CONTENT,
    ),
];

/// Users and resources, created afresh for each row so that rows do not affect each other.
struct Fixture {
    owner: Account,
    member: Account,
    blocked: Account,
    outsider: Account,
    guild: String,
    channel: String,
    messages: [String; 2],
    role: String,
    code: String,
    /// Another member.
    bystander: String,
    /// A human user, to whom bots may send DMs.
    human: String,
}

async fn fixture(chat: &Chat, n: usize) -> Fixture {
    let owner = chat.user(&format!("owner{n}")).await;
    let member = chat.user(&format!("member{n}")).await;
    let blocked = chat.user(&format!("keptout{n}")).await;
    let outsider = chat.user(&format!("outsider{n}")).await;
    let human = chat.admin("POST", "/users", json!({ "username": format!("person{n}") })).await.ok();
    let token = &owner.token;
    let created = chat.post("/guilds", token, json!({ "name": "guild" })).await.ok();
    let (guild, channel) = (text(&created["id"]), text(&created["channels"][0]["id"]));
    let bystander = chat.user(&format!("bystander{n}")).await.id;
    for user in [&member.id, &blocked.id, &bystander, &text(&human["user"]["id"])] {
        chat.admin("PUT", &format!("/guilds/{guild}/members/{user}"), Value::Null).await.ok();
    }
    let deny = json!({ "type": 1, "deny": "1024" });
    chat.put(&format!("/channels/{channel}/permissions/{}", blocked.id), token, deny).await.ok();
    let role = chat.post(&format!("/guilds/{guild}/roles"), token, json!({ "name": "role" })).await.ok();
    let invite = chat.post(&format!("/channels/{channel}/invites"), token, json!({})).await.ok();
    let messages = [chat.send(&channel, token, "one").await, chat.send(&channel, token, "two").await];
    Fixture {
        owner,
        member,
        blocked,
        outsider,
        guild,
        channel,
        messages,
        role: text(&role["id"]),
        code: text(&invite["code"]),
        bystander,
        human: text(&human["user"]["id"]),
    }
}

impl Fixture {
    /// The path of a row, after creating the command, webhook or thread that it names.
    async fn prepare(&self, chat: &Chat, row: &Row) -> String {
        let (path, channel) = (self.path(row), format!("/channels/{}", self.channel));
        let (name, collection, body) = if let Some(all) = path.strip_suffix("/{command_id}") {
            ("{command_id}", all.to_owned(), json!({ "name": "command", "description": "words" }))
        } else if path.contains("{webhook_id}") {
            ("{webhook_id}", format!("{channel}/webhooks"), json!({ "name": "webhook" }))
        } else if path.contains("thread-members") {
            (self.channel.as_str(), format!("{channel}/threads"), json!({ "name": "thread", "type": 11 }))
        } else {
            return path;
        };
        path.replace(name, &text(&chat.post(&collection, &self.owner.token, body).await.ok()["id"]))
    }

    fn path(&self, row: &Row) -> String {
        let query = if row.path.ends_with("/search") { "?query=m" } else { "" };
        let path = format!("{}{query}", row.path);
        // Target another user, because members may do more to themselves.
        path.replace("{application_id}", &self.owner.id)
            .replace("{guild_id}", &self.guild)
            .replace("{channel_id}", &self.channel)
            .replace("{message_id}", &self.messages[0])
            .replace("{user_id}", if row.path.contains("members") { &self.bystander } else { &self.human })
            .replace("{role_id}", &self.role)
            .replace("{overwrite_id}", &self.role)
            .replace("{emoji}", "%F0%9F%94%A5")
            .replace("{subscription_id}", "none")
            .replace("{code}", &self.code)
    }

    fn body(&self, row: &Row) -> Value {
        match row.payload {
            Days => json!({ "days": 30 }),
            Empty => Value::Null,
            Command => json!({ "name": "another", "description": "words" }),
            Commands => json!([]),
            Thread => json!({ "name": "thread", "type": 11 }),
            Name => json!({ "name": "another name" }),
            Content => json!({ "content": "words" }),
            Nick => json!({ "nick": "nick" }),
            Overwrite => json!({ "type": 0, "allow": "2048" }),
            Positions if row.path.ends_with("roles") => json!([{ "id": self.role, "position": 1 }]),
            Positions => json!([{ "id": self.channel, "position": 1 }]),
            Messages => json!({ "messages": self.messages }),
            Recipient => json!({ "recipient_id": self.human }),
        }
    }
}

#[tokio::test]
async fn matrix_covers_every_route() {
    // Search responses depend on index progress; `search_rest` covers its authorization.
    let excluded = [("GET", "/gateway"), ("GET", "/guilds/{guild_id}/messages/search")];
    let rows: BTreeSet<_> = ROUTES.iter().map(|r| (r.method, r.path)).chain(excluded).collect();
    // A token in the URL takes the place of a user; the `bots_` tests cover those routes.
    let routes: BTreeSet<_> =
        api::routes().into_iter().filter(|(_, path)| !path.contains("{token}")).collect();
    assert_eq!(rows, routes);
}

#[tokio::test]
async fn every_route_enforces_authorization() {
    let chat = chat().await;
    let mut failures = Vec::new();
    for (n, row) in ROUTES.iter().enumerate() {
        let fixture = fixture(&chat, n).await;
        let (path, body) = (fixture.prepare(&chat, row).await, fixture.body(row));
        let callers = [
            ("no token", "", (401, 0)),
            ("a forger", "MTIz.AAAAAAAA.AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", (401, 0)),
            ("an outsider", fixture.outsider.token.as_str(), row.outsider),
            ("a blocked member", &fixture.blocked.token, row.blocked),
            ("a member", &fixture.member.token, row.member),
            ("the owner", &fixture.owner.token, row.owner),
        ];
        for (caller, token, expected) in callers {
            let response = chat.call(row.method, &path, token, body.clone()).await;
            let (status, code) = response.code();
            if (status, code.unwrap_or(0)) != expected {
                failures.push(format!(
                    "{} {} by {caller}: {status} {code:?}, not {expected:?}",
                    row.method, row.path
                ));
            }
            let is_rejected = status >= 400;
            let leaks = [&fixture.guild, &fixture.channel, &fixture.messages[0], &fixture.role];
            if is_rejected && leaks.iter().any(|id| response.text().contains(*id)) {
                failures.push(format!("{} {} by {caller}: {}", row.method, row.path, response.text()));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

/// A caller without access cannot learn whether a resource exists.
#[tokio::test]
async fn hidden_resources_look_like_missing_ones() {
    let chat = chat().await;
    let fixture = fixture(&chat, 0).await;
    let mut failures = Vec::new();
    for row in ROUTES {
        let mut pairs = Vec::new();
        if row.outsider == NO_GUILD {
            pairs.push(("an outsider", &fixture.outsider, fixture.path(row).replace(&fixture.guild, "1")));
        }
        if row.outsider == NO_CHANNEL && row.path.contains("{channel_id}") {
            pairs.push(("an outsider", &fixture.outsider, fixture.path(row).replace(&fixture.channel, "1")));
        }
        if row.blocked == NO_ACCESS && row.path.contains("{message_id}") {
            pairs.push((
                "a blocked member",
                &fixture.blocked,
                fixture.path(row).replace(&fixture.messages[0], "1"),
            ));
        }
        for (caller, user, unknown) in pairs {
            let body = fixture.body(row);
            let existing = chat.call(row.method, &fixture.path(row), &user.token, body.clone()).await;
            let missing = chat.call(row.method, &unknown, &user.token, body).await;
            if (existing.status, existing.text()) != (missing.status, missing.text()) {
                failures.push(format!(
                    "{} {} by {caller}: {} if it exists, {} if it does not",
                    row.method,
                    row.path,
                    existing.text(),
                    missing.text()
                ));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
