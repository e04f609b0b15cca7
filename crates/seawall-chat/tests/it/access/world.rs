//! A server with an operator token, and a guild with one object of every kind that a route can name.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use seawall_testkit::http::{Response, request};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::rules::Rule;
use crate::gateway_support::{Process, TestUser};
use crate::rest_support::{OPERATOR_TOKEN, text};

/// The private channel has this word in its name and topic, and in all that it contains.
pub(super) const SECRET: &str = "classified";

/// Each object's name, the path at which the owner creates it, and the body. In the order of creation.
const OBJECTS: [[&str; 3]; 12] = [
    // To kick, ban, read the audit log, and manage channels, the guild, messages, nicknames, roles, webhooks and threads.
    ["moderator_id", "/guilds/{guild_id}/roles", r#"{"permissions":"18119401654","position":5}"#],
    ["insider_id", "/guilds/{guild_id}/roles", "{}"],
    ["role_id", "/guilds/{guild_id}/roles", "{}"],
    ["general_id", "/guilds/{guild_id}/channels", r#"{"name":"public"}"#],
    [
        "channel_id",
        "/guilds/{guild_id}/channels",
        r#"{"name":"classified","topic":"classified","permission_overwrites":
            [{"id":"{guild_id}","type":0,"deny":"1024"},{"id":"{insider_id}","type":0,"allow":"1024"}]}"#,
    ],
    ["message_id", "/channels/{channel_id}/messages", r#"{"content":"classified"}"#],
    ["thread_id", "/channels/{channel_id}/threads", r#"{"name":"classified","type":11}"#],
    ["code", "/channels/{channel_id}/invites", "{}"],
    ["webhook_id", "/channels/{channel_id}/webhooks", r#"{"name":"classified"}"#],
    ["webhook_message_id", "/webhooks/{webhook_id}/{token}?wait=true", r#"{"content":"classified"}"#],
    [
        "command_id",
        "/applications/{application_id}/commands",
        r#"{"name":"global","description":"words","options":[{"type":3,"name":"text","description":"words"}]}"#,
    ],
    [
        "guild_command_id",
        "/applications/{application_id}/guilds/{guild_id}/commands",
        r#"{"name":"local","description":"words"}"#,
    ],
];

pub(super) struct World {
    process: Option<Process>,
    data: TempDir,
    store_url: Option<String>,
    objects: BTreeMap<&'static str, String>,
    /// A bot.
    pub(super) owner: TestUser,
}

impl World {
    /// On the PostgreSQL server at `store_url`, or on SQLite.
    pub(super) async fn new(store_url: Option<String>) -> World {
        let data = tempfile::tempdir().unwrap();
        let process = Some(Process::with_operator_token(data.path(), store_url.as_deref()).await);
        let owner = TestUser { id: String::new(), token: String::new() };
        let mut world = World { process, data, store_url, objects: BTreeMap::new(), owner };

        world.owner = world.account("owner", true).await;
        let guild = world.as_owner("POST", "/guilds", r#"{"name":"guild"}"#).await;
        world.objects.insert("guild_id", text(&guild["id"]));
        world.objects.insert("application_id", world.owner.id.clone());
        world.objects.insert("emoji", "%F0%9F%94%A5".to_owned());

        // The stranger is a member with whom no one has a DM.
        for name in ["user_id", "stranger_id", "outsider_id"] {
            let id = world.account(name, false).await.id;
            world.objects.insert(name, id);
        }
        world.add_member("{user_id}").await;
        world.add_member("{stranger_id}").await;

        for [name, ..] in OBJECTS {
            world.create(name).await;
        }
        world
    }

    pub(super) fn addr(&self) -> SocketAddr {
        self.process.as_ref().unwrap().addr
    }

    pub(super) async fn restart(&mut self) {
        let process = self.process.take().unwrap();
        process.stop(Duration::ZERO);
        process.host.tasks.ended().await;
        process.kill();

        let process = Process::with_operator_token(self.data.path(), self.store_url.as_deref()).await;
        // Waits until the new process owns the guild.
        process
            .call_ok("POST", &self.fill("v10/channels/{general_id}/typing"), &self.owner.token, Value::Null)
            .await;
        self.process = Some(process);
    }

    /// Replaces each `{name}` of an object.
    pub(super) fn fill(&self, template: &str) -> String {
        let mut parts = template.split('{');
        let mut filled = parts.next().unwrap().to_owned();
        for part in parts {
            match part.split_once('}').and_then(|(name, rest)| Some([self.objects.get(name)?.as_str(), rest]))
            {
                Some(replaced) => filled.extend(replaced),
                None => filled.extend(["{", part]),
            }
        }
        filled
    }

    /// An empty token sends none.
    pub(super) async fn send(&self, token: &str, method: &str, path: &str, body: &str) -> Response {
        let headers =
            if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
        request(self.addr(), method, &self.fill(path), &headers, self.fill(body).as_bytes()).await
    }

    /// A request to the REST API that must succeed.
    pub(super) async fn ok(&self, token: &str, method: &str, path: &str, body: &str) -> Value {
        let response = self.send(token, method, &format!("/api{path}"), body).await;
        assert!(response.status < 300, "{method} {path}: {} {}", response.status, response.text());
        response.json()
    }

    pub(super) async fn as_owner(&self, method: &str, path: &str, body: &str) -> Value {
        self.ok(&self.owner.token, method, path, body).await
    }

    pub(super) async fn as_operator(&self, method: &str, path: &str, body: &str) -> Value {
        self.ok(OPERATOR_TOKEN, method, &format!("/admin{path}"), body).await
    }

    pub(super) async fn account(&self, name: &str, bot: bool) -> TestUser {
        let created =
            self.as_operator("POST", "/users", &json!({ "username": name, "bot": bot }).to_string()).await;
        TestUser { id: text(&created["user"]["id"]), token: text(&created["token"]) }
    }

    pub(super) async fn add_member(&self, user: &str) {
        self.as_operator("PUT", &format!("/guilds/{{guild_id}}/members/{user}"), "").await;
    }

    /// Undoes what a successful request has created or used up.
    pub(super) async fn undo(&mut self, rule: &Rule, token: &str, response: &Response) {
        if let Some(collection) = rule.option('-') {
            self.ok(token, "DELETE", &format!("{collection}{}", text(&response.json()["id"])), "").await;
        }
        match rule.option('+') {
            Some("user_id") => self.add_member("{user_id}").await,
            Some("webhook_id") => {
                self.create("webhook_id").await;
                self.create("webhook_message_id").await;
            }
            Some(name) => self.create(name).await,
            None => {}
        }
    }

    async fn create(&mut self, name: &'static str) {
        let [_, path, body] = OBJECTS.into_iter().find(|object| object[0] == name).unwrap();
        let created = self.as_owner("POST", path, body).await;
        self.objects.insert(name, text(&created[if name == "code" { "code" } else { "id" }]));
        if name == "webhook_id" {
            self.objects.insert("token", text(&created["token"]));
        }
    }
}
