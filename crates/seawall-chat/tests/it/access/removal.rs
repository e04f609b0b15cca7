//! What ends with a credential, a membership or an account, in the cases that the model does not reach.

use std::net::SocketAddr;
use std::time::Duration;

use seawall_chat::id::Id;
use seawall_chat::storage::{SCHEMA, SET, hk_guild, hk_user, make_token, ops, token_hash};
use seawall_policy::Wall;
use seawall_store::{Batch, Expect, Files, Op, Options, Server, Sql, WriteOutcome};
use seawall_testkit::http::{Response, request};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, from_value, json};

use super::browser::{Browser, PASSWORD, log_in, set_password};
use super::world::World;
use crate::bots_support::{Guild, follow_ups};
use crate::gateway_support::{ALL_INTENTS, Client, HANG, Process, config};
use crate::rest_support::{OPERATOR_TOKEN, host, setup, text};
use crate::storage::{guild, member, user};

/// Sends a message with one file.
pub(super) async fn upload(addr: SocketAddr, channel: &str, token: &str, payload: &Value) -> Response {
    let part = "--cut\r\nContent-Disposition: form-data; name=";
    let body = format!(
        "{part}\"payload_json\"\r\n\r\n{payload}\r\n{part}\"files[0]\"; filename=\"a.txt\"\r\n\r\nnote\r\n--cut--\r\n"
    );
    let headers = format!("Authorization: {token}\r\nContent-Type: multipart/form-data; boundary=cut\r\n");
    request(addr, "POST", &format!("/api/channels/{channel}/messages"), &headers, body.as_bytes()).await
}

async fn download(addr: SocketAddr, url: &str) -> Response {
    request(addr, "GET", &url[url.find("/attachments/").unwrap()..], "", b"").await
}

#[tokio::test]
async fn rotation_ends_the_password_logins_reset_link_and_sign_up_form() {
    let world = World::new(None).await;
    let addr = world.addr();
    let invite = world.fill("/invite/{code}");
    let mut before_sign_up = Browser::new(addr);
    before_sign_up.send("GET", &invite, &[]).await;
    let sign_up = async || {
        let mut browser = before_sign_up.clone();
        browser.send("POST", &invite, &[("name", "ann"), ("password", PASSWORD)]).await;
        browser.token()
    };
    sign_up().await.unwrap();
    let login = sign_up().await.expect("a form whose response was lost can be sent again");
    let id = text(&world.ok(&login, "GET", "/users/@me", "").await["id"]);
    let link = world.as_operator("POST", &format!("/users/{id}/password-reset"), "").await;

    let new = world.as_operator("POST", &format!("/users/{id}/token"), "").await;
    assert_eq!(world.send(&login, "GET", "/api/users/@me", "").await.status, 401);
    assert_eq!(log_in(addr, "ann", PASSWORD).await, None);
    assert_eq!(world.send("", "GET", &text(&link["path"]), "").await.status, 404);
    assert_eq!(sign_up().await, None);
    world.ok(&text(&new["token"]), "GET", "/users/@me", "").await;
}

#[tokio::test]
async fn password_reset_ends_the_users_invites() {
    let world = World::new(None).await;
    let ann = world.account("ann", false).await;
    world.add_member(&ann.id).await;
    let invite = world.ok(&ann.token, "POST", "/channels/{general_id}/invites", "").await;
    let page = format!("/invite/{}", text(&invite["code"]));
    assert_eq!(world.send("", "GET", &page, "").await.status, 200);

    let link = world.as_operator("POST", &format!("/users/{}/password-reset", ann.id), "").await;
    Browser::new(world.addr()).submit(&text(&link["path"]), &[("password", PASSWORD)]).await;
    assert_eq!(world.send("", "GET", &page, "").await.status, 404);
}

#[tokio::test]
async fn rotation_ends_the_tokens_of_a_bots_interactions() {
    let g = Guild::new().await;
    let command = g.register(json!({ "name": "deploy", "description": "words" })).await;
    let mut bot = g.session(&g.f.member).await;
    let interaction = g.deliver(&mut bot, json!({ "type": 2, "data": { "id": command } })).await;
    g.respond(&interaction, 5, json!({})).await.ok();

    g.chat.admin("POST", &format!("/users/{}/token", g.f.member.id), Value::Null).await.ok();
    assert_eq!(
        g.chat.post(&follow_ups(&interaction), "", json!({ "content": "a" })).await.code(),
        (401, Some(50027))
    );
}

async fn deactivate_and_reactivate(world: World) {
    let addr = world.addr();
    let ann = world.account("ann", false).await;
    world.add_member(&ann.id).await;
    set_password(addr, &ann.token).await;
    world.ok(&ann.token, "POST", "/channels/{general_id}/messages", r#"{"content":"kept"}"#).await;
    let mut session = Client::identified(addr, &ann, ALL_INTENTS).await;
    let action = |name: &str| format!("/users/{}/{name}", ann.id);
    let link = text(&world.as_operator("POST", &action("password-reset"), "").await["path"]);

    let mut deactivated = world.as_operator("POST", &action("deactivate"), "").await;
    assert!(deactivated["deactivated_at"].is_string());
    assert_eq!(world.as_operator("POST", &action("deactivate"), "").await, deactivated);
    assert_eq!(deactivated.as_object_mut().unwrap().remove("webhooks"), Some(json!([])));
    assert_eq!(deactivated.as_object_mut().unwrap().remove("bots"), Some(json!([])));
    assert_eq!(world.as_operator("GET", "/users", "").await[4], deactivated);
    assert_eq!(world.as_operator("GET", "/users?after={outsider_id}", "").await, json!([deactivated]));
    assert_eq!(session.wait_closed().await, 4004);
    assert_eq!(log_in(addr, "ann", PASSWORD).await, None);
    for name in ["token", "password-reset"] {
        let refused = world.send(OPERATOR_TOKEN, "POST", &format!("/api/admin{}", action(name)), "").await;
        assert!(refused.text().contains("USER_DEACTIVATED"), "{refused:?}");
    }
    let recipient = json!({ "recipient_id": ann.id }).to_string();
    assert_eq!(
        world.send(&world.owner.token, "POST", "/api/users/@me/channels", &recipient).await.status,
        403
    );

    assert!(world.as_operator("POST", &action("reactivate"), "").await["deactivated_at"].is_null());
    assert_eq!(world.send(&ann.token, "GET", "/api/users/@me", "").await.status, 401);
    assert_eq!(world.send("", "GET", &link, "").await.status, 404);
    let login = log_in(addr, "ann", PASSWORD).await.unwrap();
    assert_eq!(world.ok(&login, "GET", "/channels/{general_id}/messages", "").await[0]["content"], "kept");

    let creator = world.as_operator("POST", "/users/{application_id}/deactivate", "").await;
    assert_eq!(creator["webhooks"][0]["id"], world.fill("{webhook_id}"));
}

#[tokio::test]
async fn deactivation_locks_out_and_keeps_the_history_on_sqlite() {
    deactivate_and_reactivate(World::new(None).await).await;
}

#[tokio::test]
async fn deactivation_locks_out_and_keeps_the_history_on_postgresql() {
    needs!(POSTGRES);
    let postgres = Cluster::start_new(&[]).await.unwrap();
    deactivate_and_reactivate(World::new(Some(postgres.url())).await).await;
}

#[tokio::test]
async fn kick_deletes_more_overwrites_and_invites_than_one_commit_does() {
    let (chat, f) = setup().await;
    let body =
        json!({ "name": "a", "permission_overwrites": [{ "id": f.member.id, "type": 1, "allow": "1024" }] });
    for _ in 0..10 {
        let channel = f.channel(&chat, body.clone()).await;
        chat.post(&format!("/channels/{channel}/invites"), &f.member.token, json!({})).await.ok();
    }
    let guild = format!("/guilds/{}", f.guild);

    chat.delete(&format!("{guild}/members/{}", f.member.id), &f.owner.token).await.ok();
    let channels = format!("{guild}/channels");
    assert!(!chat.get(&channels, &f.owner.token).await.ok().to_string().contains(&f.member.id));
    assert_eq!(chat.post(&channels, &f.owner.token, body).await.code(), (404, Some(10007)));

    f.join(&chat, &f.member).await;
    assert_eq!(chat.get(&format!("{guild}/invites"), &f.owner.token).await.ok(), json!([]));
}

#[tokio::test]
async fn banned_user_reads_a_direct_message_and_reaches_no_one_there() {
    let g = Guild::new().await;
    let token = &g.person.token;
    let command = g.register(json!({ "name": "deploy", "description": "words" })).await;
    let recipient = json!({ "recipient_id": g.f.member.id });
    let direct = text(&g.chat.post("/users/@me/channels", token, recipient).await.ok()["id"]);
    let id = g.chat.send(&direct, token, "hello").await;
    let message = format!("/channels/{direct}/messages/{id}");

    g.chat
        .put(&format!("/guilds/{}/bans/{}", g.f.guild, g.person.id), &g.f.owner.token, json!({}))
        .await
        .ok();
    for refused in [
        g.chat.post(&format!("/channels/{direct}/messages"), token, json!({ "content": "again" })).await,
        g.interact(&g.person, json!({ "type": 2, "channel_id": direct, "data": { "id": command } })).await,
        g.chat.patch(&message, token, json!({ "content": "edited" })).await,
        g.chat.put(&format!("{message}/reactions/%F0%9F%94%A5/@me"), token, Value::Null).await,
        g.chat.put(&format!("/channels/{direct}/pins/{id}"), token, Value::Null).await,
        g.chat.post(&format!("/channels/{direct}/typing"), token, Value::Null).await,
    ] {
        assert_eq!(refused.code(), (403, Some(50007)));
    }
    assert_eq!(g.chat.get(&message, token).await.ok()["content"], "hello");
    g.chat.delete(&message, token).await.ok();
}

#[tokio::test]
async fn members_learn_of_a_hidden_category_only_through_a_visible_channel() {
    let g = Guild::new().await;
    let deny = json!([{ "id": g.f.guild, "type": 0, "deny": "1024" }]);
    let category =
        g.f.channel(&g.chat, json!({ "name": "staff", "type": 4, "permission_overwrites": deny })).await;
    let channel = g.f.channel(&g.chat, json!({ "name": "plans", "parent_id": category })).await;
    let path = format!("/channels/{channel}");
    let listed = async || g.chat.get(&format!("/guilds/{}/channels", g.f.guild), &g.person.token).await.ok();
    let mut session = g.session(&g.person).await;
    assert_eq!(listed().await[1], Value::Null);

    g.chat.patch(&path, &g.f.owner.token, json!({ "permission_overwrites": [] })).await.ok();
    assert_eq!(session.next_dispatch("CHANNEL_CREATE").await["id"], category);
    assert_eq!(listed().await[1]["id"], category);

    // The name that a channel gets as it becomes private is private too.
    g.chat
        .patch(&path, &g.f.owner.token, json!({ "name": "merger", "permission_overwrites": deny }))
        .await
        .ok();
    g.chat.send(&g.f.general, &g.f.owner.token, "done").await;
    assert!(!json!(session.dispatches_until("MESSAGE_CREATE").await).to_string().contains("merger"));
    assert_eq!(g.chat.get(&path, &g.f.owner.token).await.ok()["name"], "merger");
}

#[tokio::test]
async fn attachment_urls_expire_and_are_renewed_only_by_reading_their_message() {
    let g = Guild::new().await;
    let addr = g.chat.addr;
    let embedding = |url: &str| json!({ "embeds": [{ "image": { "url": url } }] });
    let send = async |url: &str| upload(addr, &g.f.general, &g.person.token, &embedding(url)).await.json();
    let url = text(&send("attachment://a.txt").await["attachments"][0]["url"]);
    let other = text(&send(&url).await["attachments"][0]["url"]);

    let response = download(addr, &url).await;
    assert_eq!(response.text(), "note");
    assert!(response.header("cache-control").unwrap().starts_with("private"));
    let (unsigned, _) = url.split_once('?').unwrap();
    let (_, other_signature) = other.split_once('?').unwrap();
    for wrong in [
        unsigned,
        &url.replace("ex=", "ex=1"),
        &url[..url.len() - 2],
        &format!("{unsigned}?{other_signature}"),
    ] {
        assert_eq!(download(addr, wrong).await.status, 404, "{wrong}");
    }

    // The second read is served from the cache of pages.
    for _ in 0..2 {
        g.clock.advance_wall(Duration::from_secs(25 * 3600));
        assert_eq!(download(addr, &url).await.status, 404);
        let history = g.history(&g.f.general).await;
        let renewed = text(&history[0]["attachments"][0]["url"]);
        assert_eq!(download(addr, &renewed).await.text(), "note");
        assert_eq!(history[0]["embeds"][0]["image"]["url"], renewed);
        assert_eq!(history[1]["embeds"][0]["image"]["url"], url);
    }
}

/// The last migration of release 0.2.0.
const RELEASED_SCHEMA: usize = 15;
const GUILD: Id = Id(1);
const OWNER: Id = Id(3);
const FORMER_MEMBER: Id = Id(4);

/// What that release kept of a kicked bot: an invite, an overwrite, and a login beside its own token.
fn released_rows() -> Vec<Op> {
    const LOGIN: Sql =
        Sql { name: "a login", text: "INSERT INTO account_tokens VALUES ($1, $2, $3, TRUE, 0)" };
    let bot = seawall_chat::model::User { bot: true, ..user(FORMER_MEMBER.0, "former") };
    let channel = json!({ "id": "2", "type": 0, "name": "private", "permission_overwrites": [
        { "id": FORMER_MEMBER, "type": 1, "allow": "1024" },
    ] });
    let invite = json!({
        "code": "old", "guild_id": GUILD, "channel_id": "2", "inviter": bot, "created_at": "",
        "max_age": 0, "max_uses": 0, "uses": 0,
    });

    let mut rows = vec![
        ops::user_insert(&user(OWNER.0, "owner"), Wall(0)),
        ops::user_insert(&bot, Wall(0)),
        ops::token_put(bot.id, token_hash(&make_token(bot.id, &[0; 33])), Wall(0)),
        ops::guild_insert(&guild(GUILD.0, OWNER.0)),
        ops::member_put(GUILD, &member(user(OWNER.0, "owner"))),
        ops::channel_put(GUILD, &from_value(channel).unwrap()),
        ops::invite_put(&from_value(invite).unwrap(), Wall(0)),
        ops::invite_lookup_put("old", GUILD),
    ];
    for id in [OWNER, FORMER_MEMBER] {
        let hash = token_hash(&make_token(id, &[1; 33]));
        rows.push(ops::token_put(id, hash, Wall(0)));
        rows.push(Op {
            sql: &LOGIN,
            args: vec![hk_user(id).into(), id.into(), hash.into()],
            expect: Expect::Any,
        });
    }
    rows
}

async fn upgrade_released_rows(url: Option<&str>) {
    let data = tempfile::tempdir().unwrap();
    let clock = host().clock;
    let options =
        Options { data: data.path().into(), clock: clock.clone(), seed: 7, plants: Default::default() };
    let files = match url {
        None => Files::new(options),
        Some(url) => {
            let no_registry = Box::new(|_: &_, _: Option<&_>, _| Err("no registry".to_owned()));
            Files::on_servers(options, vec![Server::parse(url, None).unwrap()], no_registry)
        }
    };
    let open = move || files.open(SET, 1, &SCHEMA[..RELEASED_SCHEMA]).unwrap();
    let shards = tokio::task::spawn_blocking(open).await.unwrap();
    let batch = Batch { hk: hk_guild(GUILD), key: None, owned: None, ops: released_rows(), tell: Vec::new() };
    let written = shards.get(0).write(batch, clock.now() + HANG).await;
    assert!(matches!(written, WriteOutcome::Committed { .. }), "{written:?}");

    let chat = Process::start_on(data.path(), config(), url).await;
    for (id, status) in [(OWNER, 200), (FORMER_MEMBER, 401)] {
        assert_eq!(chat.call("GET", "users/@me", &make_token(id, &[1; 33]), Value::Null).await.0, status);
    }

    let token = make_token(FORMER_MEMBER, &[0; 33]);
    assert_eq!(chat.call("POST", "invites/old", &token, Value::Null).await.0, 404);
    chat.call_ok("PUT", &format!("admin/guilds/{GUILD}/members/{FORMER_MEMBER}"), "", Value::Null).await;
    assert_eq!(chat.call("GET", "invites/old", &token, Value::Null).await.0, 404);
    assert_eq!(
        chat.call_ok("GET", &format!("guilds/{GUILD}/channels"), &token, Value::Null).await,
        json!([])
    );
}

#[tokio::test]
async fn released_rows_of_bots_and_former_members_grant_nothing_on_sqlite() {
    upgrade_released_rows(None).await;
}

#[tokio::test]
async fn released_rows_of_bots_and_former_members_grant_nothing_on_postgresql() {
    needs!(POSTGRES);
    let postgres = Cluster::start_new(&[]).await.unwrap();
    upgrade_released_rows(Some(&postgres.url())).await;
}
