//! Server administrators, and the bots that people own.

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use serde_json::json;

use super::browser::{Browser, PASSWORD, log_in};
use super::world::World;
use crate::gateway_support::TestUser;
use crate::rest_support::{chat, text};

/// Steps in order: the caller, its request, the status, and text that the response contains. `root` is a server
/// administrator, `ann` owns `bot`, and `ben` manages the guild.
const STEPS: &str = r#"
bot GET /oauth2/applications/@me {} 200 "username":"ann"
ann GET /applications {} 200 "name":"bot"
ann POST /applications {"name":"ben"} 400 "name":{"_errors"
bot POST /applications {"name":"child"} 403 50013
ben POST /applications/<bot>/bot/reset {} 403 50013
root POST /applications/<ann>/bot/reset {} 404 10002
bot POST /invites/{code} {} 403 50013
ann PUT /guilds/{guild_id}/members/<bot> {} 403 50013
ben PUT /guilds/{guild_id}/members/<bot> {} 403 50013
ann PATCH /applications/<bot> {"bot_public":true} 200 "bot_public":true
ben PUT /guilds/{guild_id}/members/<bot> {} 201 "joined_at"
ben GET /guilds/{guild_id}/audit-logs?action_type=28 {} 200 "user_id":"<ben>"
ben PUT /guilds/{guild_id}/bans/<bot> {} 204
ben PUT /guilds/{guild_id}/members/<bot> {} 403 40007
root PATCH /server {"guild_creation":"nobody"} 400 BASE_TYPE_CHOICES
root PATCH /server {"guild_creation":"administrators"} 200 "bot_creation":"everyone"
root PATCH /server {"bot_creation":"administrators"} 200 "can_create_guilds":true
ann GET /server {} 200 "can_create_guilds":false
ann POST /guilds {"name":"mine"} 403 50013
bot POST /guilds {"name":"mine"} 403 50013
ann POST /applications {"name":"second"} 403 50013
root POST /guilds {"name":"mine"} 201
root GET /server/users?query=BO&limit=1 {} 200 "owner_id":"<ann>"
root GET /server/users?query=%25 {} 200 []
root GET /server/users?query=a%00 {} 400 "query"
root PATCH /server/users/<root> {"administrator":false} 400 USER_IS_SELF
root POST /server/users/<root>/deactivate {} 400 USER_IS_SELF
root PATCH /server/users/<bot> {"administrator":true} 400 USER_IS_BOT
root PATCH /server/users/<ann> {"owner_id":"<ben>"} 400 USER_NOT_BOT
root PATCH /server/users/<ben> {"administrator":true} 200 "administrator":true
ben POST /server/users/<ann>/deactivate {} 200 "username":"bot"
ann GET /users/@me {} 401
bot GET /users/@me {} 401
root POST /server/users/<ann>/password-reset {} 400 USER_DEACTIVATED
root PATCH /server/users/<ben> {"administrator":false} 200
ben POST /server/users/<ann>/reactivate {} 403 50013
root POST /server/users/<ann>/reactivate {} 200 "deactivated_at":null
root PATCH /server/users/<bot> {"owner_id":"<ben>"} 200
ben POST /applications/<bot>/bot/reset {} 400 USER_DEACTIVATED
root POST /server/users/<bot>/reactivate {} 200
ben POST /applications/<bot>/bot/reset {} 200 "token"
ben POST /applications/<bot>/delete {} 204
ben GET /applications/<bot> {} 404 10002
"#;

async fn create_bot(world: &World, owner: &TestUser, name: &str) -> TestUser {
    let created = world.ok(&owner.token, "POST", "/applications", &json!({ "name": name }).to_string()).await;
    TestUser { id: text(&created["id"]), token: text(&created["bot"]["token"]) }
}

async fn run_steps(world: &World, callers: &[(&str, &TestUser)]) {
    let mut steps = STEPS.trim().to_owned();
    for (name, user) in callers {
        steps = steps.replace(&format!("<{name}>"), &user.id);
    }

    for line in steps.lines() {
        let words = Vec::from_iter(line.split(' '));
        let (_, caller) = callers.iter().find(|(name, _)| *name == words[0]).unwrap();
        let body = if words[3] == "{}" { "" } else { words[3] };
        let response = world.send(&caller.token, words[1], &format!("/api{}", words[2]), body).await;

        let has_text = words.get(5).is_none_or(|part| response.text().contains(*part));
        assert!(
            response.status.to_string() == words[4] && has_text,
            "{line}: {} {}",
            response.status,
            response.text()
        );
    }
}

async fn reset_link_ends_with_the_role(world: &World, root: &TestUser, user: &TestUser) {
    let link = world.ok(&root.token, "POST", &format!("/server/users/{}/password-reset", user.id), "").await;
    let path = text(&link["path"]);

    for (method, action, body, status) in [
        ("PATCH", "", r#"{"administrator":false}"#, 404),
        ("PATCH", "", r#"{"administrator":true}"#, 200),
        ("POST", "/deactivate", "", 404),
    ] {
        world.as_operator(method, &format!("/users/{}{action}", root.id), body).await;
        assert_eq!(world.send("", "GET", &path, "").await.status, status, "{action}{body}");
    }

    let (without_issuer, _) = path.rsplit_once('-').unwrap();
    assert_eq!(world.send("", "GET", without_issuer, "").await.status, 404);
}

async fn check(world: &World) {
    let root = world.account("root", false).await;
    let ann = world.account("ann", false).await;
    let ben = world.account("ben", false).await;
    let bot = create_bot(world, &ann, "bot").await;
    let orphan = create_bot(world, &ben, "orphan").await;
    world.as_operator("PATCH", &format!("/users/{}", root.id), r#"{"administrator":true}"#).await;
    world.add_member(&ann.id).await;
    world.add_member(&ben.id).await;
    world
        .as_owner("PUT", &format!("/guilds/{{guild_id}}/members/{}/roles/{{moderator_id}}", ben.id), "")
        .await;
    world.ok(&ben.token, "PUT", &format!("/guilds/{{guild_id}}/members/{}", orphan.id), "").await;

    run_steps(world, &[("root", &root), ("ann", &ann), ("ben", &ben), ("bot", &bot)]).await;

    let link = world.ok(&root.token, "POST", &format!("/server/users/{}/password-reset", ann.id), "").await;
    Browser::new(world.addr()).submit(&text(&link["path"]), &[("password", PASSWORD)]).await;
    assert!(log_in(world.addr(), "ann", PASSWORD).await.is_some());

    reset_link_ends_with_the_role(world, &root, &ann).await;

    world.ok(&ben.token, "POST", "/users/@me/delete", "").await;
    eventually("the deleted user's bot has no owner", async || {
        world.as_operator("GET", "/users?username=orphan", "").await[0]["owner_id"].is_null()
    })
    .await;
    assert_eq!(world.send(&orphan.token, "GET", "/api/users/@me", "").await.status, 401);
}

#[tokio::test]
async fn people_manage_accounts_and_bots_on_sqlite() {
    check(&World::new(None).await).await;
}

#[tokio::test]
async fn people_manage_accounts_and_bots_on_postgres() {
    needs!(POSTGRES);
    let postgres = Cluster::start_new(&[]).await.unwrap();
    check(&World::new(Some(postgres.url())).await).await;
}

#[tokio::test]
async fn only_the_first_sign_up_is_an_administrator() {
    let chat = chat().await;
    for (name, expected) in [("first", true), ("second", false)] {
        let link = chat.admin("POST", "/invites", json!({})).await.ok();
        let mut browser = Browser::new(chat.addr);
        browser.submit(&text(&link["path"]), &[("name", name), ("password", PASSWORD)]).await;
        assert_eq!(chat.get("/server", &browser.token().unwrap()).await.ok()["administrator"], expected);
    }
}

#[tokio::test]
async fn a_person_owns_at_most_25_bots() {
    let chat = chat().await;
    let ann = chat.human("ann").await;
    for number in 1..=26 {
        let response =
            chat.post("/applications", &ann.token, json!({ "name": format!("bot{number}") })).await;
        assert_eq!(response.status, if number <= 25 { 201 } else { 400 });
    }
}
