//! Support for the tests of commands, interactions, webhooks and threads: a bot and a person in one guild.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::Host;
use seawall_testkit::clock::TestClock;
use serde_json::{Value, json};

use crate::gateway_support::{ALL_INTENTS, Client, TestUser};
use crate::rest_support::{Account, ApiResponse, Chat, Fixture, fixture, host, no_limits, start, text};

/// The fixture's `member` is the bot.
pub(crate) struct Guild {
    pub(crate) chat: Chat,
    pub(crate) f: Fixture,
    pub(crate) person: Account,
    pub(crate) clock: Arc<TestClock>,
}

impl Guild {
    pub(crate) async fn new() -> Guild {
        let clock = TestClock::new();
        let chat = start(no_limits(), Host { clock: clock.clone(), ..host() }).await;
        let f = fixture(&chat).await;
        let person = chat.human("alice").await;
        f.join(&chat, &person).await;
        Guild { chat, f, person, clock }
    }

    pub(crate) async fn session(&self, account: &Account) -> Client {
        let user = TestUser { id: account.id.clone(), token: account.token.clone() };
        Client::identified(self.chat.addr, &user, ALL_INTENTS).await
    }

    pub(crate) fn commands_path(&self) -> String {
        format!("/applications/{}/commands", self.f.member.id)
    }

    /// Registers a global command of the bot, and returns its id.
    pub(crate) async fn register(&self, command: Value) -> String {
        text(&self.chat.post(&self.commands_path(), &self.f.member.token, command).await.ok()["id"])
    }

    /// Creates an interaction in `general`, unless `body` names another channel.
    pub(crate) async fn interact(&self, user: &Account, mut body: Value) -> ApiResponse {
        body["application_id"] = json!(self.f.member.id);
        body.as_object_mut().unwrap().entry("channel_id").or_insert(json!(self.f.general));
        self.chat.post("/interactions", &user.token, body).await
    }

    /// Creates an interaction as the person, and returns what the bot receives.
    pub(crate) async fn deliver(&self, bot: &mut Client, body: Value) -> Value {
        let id = self.interact(&self.person, body).await.ok()["id"].clone();
        let interaction = next(bot, "INTERACTION_CREATE").await;
        assert_eq!(interaction["id"], id);
        interaction
    }

    pub(crate) async fn respond(&self, interaction: &Value, kind: u8, data: Value) -> ApiResponse {
        let (id, token) = (text(&interaction["id"]), text(&interaction["token"]));
        let path = format!("/interactions/{id}/{token}/callback?with_response=true");
        self.chat.post(&path, "", json!({ "type": kind, "data": data })).await
    }

    /// A channel's messages, oldest first.
    pub(crate) async fn history(&self, channel: &str) -> Vec<Value> {
        let page = self.chat.get(&format!("/channels/{channel}/messages"), &self.f.owner.token).await.ok();
        page.as_array().unwrap().iter().rev().cloned().collect()
    }

    /// Moves the wall clock, and wakes the clean-up jobs as a change of retention does.
    pub(crate) async fn pass(&self, minutes: u64) {
        self.clock.advance_wall(Duration::from_secs(minutes * 60));
        self.chat.put("/users/@me/retention", &self.f.outsider.token, json!({ "days": null })).await.ok();
    }
}

/// The payload of the next dispatch of type `t`.
pub(crate) async fn next(client: &mut Client, t: &str) -> Value {
    loop {
        let mut payload = client.next().await;
        if payload["t"] == t {
            return payload["d"].take();
        }
    }
}

/// The URL of an interaction's follow-ups.
pub(crate) fn follow_ups(interaction: &Value) -> String {
    format!("/webhooks/{}/{}", text(&interaction["application_id"]), text(&interaction["token"]))
}

/// Asserts a validation error at a path such as `/data/options/0/value`.
#[track_caller]
pub(crate) fn assert_invalid(response: &ApiResponse, path: &str) {
    assert_eq!(response.code(), (400, Some(50035)), "{}", response.text());
    assert!(
        response.json()["errors"].pointer(&format!("{path}/_errors")).is_some(),
        "{path}: {}",
        response.text()
    );
}
