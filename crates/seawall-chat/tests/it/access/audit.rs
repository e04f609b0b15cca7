//! What the audit log records, who reads it, and when its entries go.

use seawall_testkit::http::request;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use super::world::{SECRET, World};
use crate::bots_support::Guild;
use crate::gateway_support::{ALL_INTENTS, Client};
use crate::rest_support::text;

const EVENT: &str = "GUILD_AUDIT_LOG_ENTRY_CREATE";

/// A request of the owner, the types of its entries, and text that they contain.
const ACTIONS: &str = r#"
PATCH /guilds/{guild_id} {"name":"renamed"} [1] "old_value":"guild"
PATCH /guilds/{guild_id} {"name":"renamed"} [] []
PUT /guilds/{guild_id}/retention {"days":30} [1] "new_value":30
POST /guilds/{guild_id}/channels {"name":"new"} [10] "new_value":"new"
PATCH /channels/{general_id} {"topic":"t","permission_overwrites":[{"id":"{user_id}","type":1,"deny":"64"}]} [11,13] "type":"1"
PUT /channels/{general_id}/permissions/{user_id} {"type":1,"deny":"2048"} [14] "old_value":"64"
DELETE /channels/{general_id}/permissions/{user_id} {} [15] "id":"{user_id}"
DELETE /channels/{general_id} {} [12] "old_value":"public"
POST /guilds/{guild_id}/roles {"name":"new"} [30] "key":"permissions"
PATCH /guilds/{guild_id}/roles [{"id":"{role_id}","position":2}] [31] "new_value":2
PATCH /guilds/{guild_id}/members/{user_id} {"nick":"Nicky","roles":["{role_id}"]} [24,25] "$add"
DELETE /guilds/{guild_id}/members/{user_id}/roles/{role_id} {} [25] "$remove"
DELETE /guilds/{guild_id}/roles/{role_id} {} [32] "target_id":"{role_id}"
POST /channels/{channel_id}/invites {"max_uses":7} [40] "new_value":7
DELETE /invites/{code} {} [42] "old_value":"{code}"
PUT /channels/{channel_id}/pins/{message_id} {} [74] "message_id":"{message_id}"
DELETE /channels/{channel_id}/pins/{message_id} {} [75] "target_id":"{application_id}"
DELETE /channels/{channel_id}/messages/{webhook_message_id} {} [72] "target_id":"{webhook_id}"
POST /channels/{channel_id}/messages/bulk-delete {"messages":["{message_id}","{thread_id}"]} [73] "count":"1"
POST /channels/{channel_id}/messages {"content":"words"} [] []
POST /channels/{channel_id}/webhooks {"name":"new"} [50] "new_value":"{channel_id}"
PATCH /webhooks/{webhook_id} {"name":"renamed"} [51] "old_value":"classified"
DELETE /webhooks/{webhook_id} {} [52] "old_value":"renamed"
POST /channels/{channel_id}/threads {"name":"new","type":11} [110] "new_value":"new"
PATCH /channels/{thread_id} {"locked":true} [111] "key":"locked"
DELETE /channels/{thread_id} {} [112] "target_id":"{thread_id}"
DELETE /guilds/{guild_id}/members/{stranger_id} {} [20] "target_id":"{stranger_id}"
PUT /guilds/{guild_id}/bans/{user_id} {} [22] "target_id":"{user_id}"
DELETE /guilds/{guild_id}/bans/{user_id} {} [23] "target_id":"{user_id}"
"#;

async fn read(world: &World, token: &str, query: &str) -> Value {
    world.ok(token, "GET", &format!("/guilds/{{guild_id}}/audit-logs?{query}"), "").await
}

fn types(log: &Value) -> String {
    let entries = log["audit_log_entries"].as_array().unwrap();
    Value::from_iter(entries.iter().map(|entry| entry["action_type"].clone())).to_string()
}

async fn private_channels_stay_private(world: &World) {
    let auditor = world.account("auditor", false).await;
    let member = world.account("member", false).await;
    world.add_member(&auditor.id).await;
    world.add_member(&member.id).await;
    let roles = format!("/guilds/{{guild_id}}/members/{}/roles", auditor.id);
    world.as_owner("PUT", &format!("{roles}/{{moderator_id}}"), "").await;

    let mut sessions = Vec::new();
    for (user, expected) in [(&world.owner, 3), (&auditor, 1), (&member, 0)] {
        sessions.push((Client::identified(world.addr(), user, ALL_INTENTS).await, expected));
    }
    world.as_owner("PATCH", "/guilds/{guild_id}", r#"{"description":"words"}"#).await;
    let private = r#"{"name":"gone","permission_overwrites":[{"id":"{guild_id}","type":0,"deny":"1024"}]}"#;
    let gone = world.as_owner("POST", "/guilds/{guild_id}/channels", private).await;
    world.as_owner("DELETE", &format!("/channels/{}", text(&gone["id"])), "").await;
    world.as_owner("POST", "/channels/{general_id}/messages", r#"{"content":"end"}"#).await;

    for (mut session, expected) in sessions {
        let events = session.dispatches_until("MESSAGE_CREATE").await;
        assert_eq!(events.iter().filter(|(name, _)| name == EVENT).count(), expected, "{events:?}");
    }
    assert_eq!(types(&read(world, &auditor.token, "limit=3").await), "[1,25,10]");
    assert!(!read(world, &auditor.token, "").await.to_string().contains(SECRET));

    world.as_owner("PUT", &format!("{roles}/{{insider_id}}"), "").await;
    let log = read(world, &auditor.token, "").await;
    assert_eq!(log["webhooks"][0]["name"], SECRET);
    assert_eq!(log["threads"][0]["name"], SECRET);
    for hidden in ["gone", "{token}"] {
        assert!(!log.to_string().contains(&world.fill(hidden)), "{log}");
    }
}

async fn actions_are_recorded(world: &World) {
    let token = &world.owner.token;
    let headers = format!("Authorization: {token}\r\nX-Audit-Log-Reason: caf%C3%A9\r\n");
    let mut newest = text(&read(world, token, "limit=1").await["audit_log_entries"][0]["id"]);

    for line in world.fill(ACTIONS.trim()).lines() {
        let [method, path, body, expected, part] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("incomplete row: {line}")
        };
        let response = request(world.addr(), method, &format!("/api{path}"), &headers, body.as_bytes()).await;
        assert!(response.status < 300, "{line}: {}", response.text());

        let log = read(world, token, &format!("after={newest}")).await;
        assert_eq!(types(&log), expected, "{line}");
        assert!(log["audit_log_entries"].to_string().contains(part), "{line}: {log}");
        for entry in log["audit_log_entries"].as_array().unwrap() {
            assert_eq!(entry["reason"], "café", "{line}");
            assert_eq!(entry["user_id"], world.owner.id, "{line}");
            newest = text(&entry["id"]);
        }
    }

    for (query, expected) in [
        (format!("before={newest}&limit=2").as_str(), "[22,20]"),
        ("action_type=22&user_id={application_id}", "[22]"),
        ("user_id={user_id}", "[]"),
    ] {
        assert_eq!(types(&read(world, token, query).await), expected, "{query}");
    }
}

async fn erasure_keeps_the_actions_without_their_text(world: &World) {
    let about = async || read(world, &world.owner.token, "target_id={user_id}").await;
    let before = about().await;

    world.as_operator("DELETE", "/users/{user_id}", "").await;
    eventually("the account is erased", async || {
        world.as_operator("GET", "/deletions/{user_id}", "").await["state"] == "done"
    })
    .await;

    let after = about().await;
    assert_eq!(types(&after), "[23,22,25,25,24]");
    for personal in ["Nicky", "café", r#""username":"user_id""#] {
        assert!(before.to_string().contains(personal) && !after.to_string().contains(personal), "{personal}");
    }
}

async fn check(world: &World) {
    private_channels_stay_private(world).await;
    actions_are_recorded(world).await;
    erasure_keeps_the_actions_without_their_text(world).await;
}

#[tokio::test]
async fn entries_are_recorded_filtered_and_erased_on_sqlite() {
    check(&World::new(None).await).await;
}

#[tokio::test]
async fn entries_are_recorded_filtered_and_erased_on_postgres() {
    needs!(POSTGRES);
    let postgres = Cluster::start_new(&[]).await.unwrap();
    check(&World::new(Some(postgres.url())).await).await;
}

#[tokio::test]
async fn entries_expire_after_45_days_and_own_departures_have_none() {
    const DAY_MINUTES: u64 = 24 * 60;
    let guild = Guild::new().await;
    let Guild { chat, f, person, .. } = &guild;
    let path = format!("/guilds/{}/audit-logs", f.guild);
    let logged = async || types(&chat.get(&path, &f.owner.token).await.ok());

    guild.pass(2 * DAY_MINUTES).await;
    f.grant(chat, person, 0).await;
    let own = chat.send(&f.general, &person.token, "mine").await;
    chat.delete(&format!("/channels/{}/messages/{own}", f.general), &person.token).await.ok();
    chat.delete(&format!("/users/@me/guilds/{}", f.guild), &person.token).await.ok();
    assert_eq!(logged().await, "[25,30,20,10,28]");

    // Entries that are hours overdue would wait for the monotonic clock.
    guild.pass(43 * DAY_MINUTES + 30).await;
    eventually("the older entries are deleted", async || logged().await == "[25,30]").await;
    assert_eq!(
        chat.get(&format!("{path}?action_type=ban"), &f.owner.token).await.json()["code"],
        json!(50035)
    );
}
