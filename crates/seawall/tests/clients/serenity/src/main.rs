//! Runs unmodified serenity against Seawall: log in, send messages, get disconnected, resume.
//!
//! Usage: seawall-serenity-client HOST:PORT ROUNDS
//!
//! Creates its users through the admin API. Each round drops the connection in one of three ways while a peer
//! keeps sending; no message may be lost or duplicated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use serenity::all::{
    ChannelId, ClientBuilder, Context, EventHandler, GatewayIntents, GetMessages, Guild, GuildId, HttpBuilder,
    Message, Presence, Reaction, ReactionType, Ready, ResumedEvent, TypingStartEvent,
};
use serenity::async_trait;
use tokio::sync::{Mutex, watch};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Timeout for every expected event.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum retries of one call after a 429 response.
const WAITS_MAX: u32 = 5;

/// The events received from the library, in order.
#[derive(Default)]
struct EventLog {
    events: Mutex<Vec<String>>,
    len_tx: watch::Sender<usize>,
    context: Mutex<Option<Context>>,
}

impl EventLog {
    async fn record(&self, event: String) {
        let mut events = self.events.lock().await;
        events.push(event);
        self.len_tx.send_replace(events.len());
    }

    /// Waits for `event` at index `from` or later.
    async fn wait_for(&self, from: usize, event: &str) -> Result<(), BoxError> {
        let mut len_rx = self.len_tx.subscribe();
        let waiting = async {
            loop {
                if self.events.lock().await[from..].iter().any(|e| e == event) {
                    return;
                }
                if len_rx.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::time::timeout(TIMEOUT, waiting).await.map_err(|_| format!("timed out waiting for {event:?}").into())
    }

    async fn len(&self) -> usize {
        self.events.lock().await.len()
    }
}

struct Handler(Arc<EventLog>);

#[async_trait]
impl EventHandler for Handler {
    async fn ready(&self, context: Context, _: Ready) {
        *self.0.context.lock().await = Some(context);
        self.0.record("ready".into()).await;
    }
    async fn cache_ready(&self, _: Context, guilds: Vec<GuildId>) {
        self.0.record(format!("guilds {}", guilds.len())).await;
    }
    async fn guild_create(&self, _: Context, guild: Guild, _: Option<bool>) {
        self.0.record(format!("guild {} of {}", guild.name, guild.member_count)).await;
    }
    async fn resume(&self, _: Context, _: ResumedEvent) {
        self.0.record("resumed".into()).await;
    }
    async fn message(&self, _: Context, message: Message) {
        self.0.record(format!("message {}", message.content)).await;
    }
    async fn reaction_add(&self, _: Context, reaction: Reaction) {
        self.0.record(format!("reaction {}", reaction.emoji)).await;
    }
    async fn typing_start(&self, _: Context, event: TypingStartEvent) {
        self.0.record(format!("typing {}", event.user_id)).await;
    }
    async fn presence_update(&self, _: Context, presence: Presence) {
        self.0.record(format!("presence {} {}", presence.user.id, presence.status.name())).await;
    }
}

/// Plain HTTP client, independent of the library under test.
struct Rest {
    host: String,
    http: reqwest::Client,
}

impl Rest {
    async fn call(&self, method: &str, path: &str, token: Option<&str>, body: Value) -> Result<Value, BoxError> {
        let mut waits = 0;
        loop {
            let mut request = self.http.request(method.parse()?, format!("http://{}{path}", self.host));
            if let Some(token) = token {
                request = request.header("authorization", format!("Bot {token}"));
            }
            if !body.is_null() {
                request = request.json(&body);
            }
            let response = request.send().await?;
            let status = response.status();
            let text = response.text().await?;
            let parsed = if text.is_empty() { Value::Null } else { serde_json::from_str(&text)? };
            match parsed["retry_after"].as_f64() {
                Some(seconds) if status == 429 && waits < WAITS_MAX => {
                    waits += 1;
                    tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
                }
                _ if status.is_success() => return Ok(parsed),
                _ => return Err(format!("{method} {path}: {status} {text}").into()),
            }
        }
    }

    async fn user(&self, name: &str) -> Result<(String, String), BoxError> {
        let created = self.call("POST", "/api/admin/users", None, json!({"username": name, "bot": true})).await?;
        Ok((text(&created["user"]["id"])?, text(&created["token"])?))
    }

    /// Disconnects the user's only session through the admin API; `mode` is the kick mode.
    async fn disconnect(&self, user: &str, mode: &str) -> Result<(), BoxError> {
        let sessions = self.call("GET", "/api/admin/sessions", None, Value::Null).await?;
        let mine = sessions.as_array().and_then(|all| all.iter().find(|s| s["user"]["id"] == json!(user)));
        let id = text(&mine.ok_or("no session")?["id"])?;
        self.call("POST", &format!("/api/admin/sessions/{id}/kick"), None, json!({"how": mode})).await?;
        Ok(())
    }
}

fn text(value: &Value) -> Result<String, BoxError> {
    Ok(value.as_str().ok_or_else(|| format!("{value} is not a string"))?.to_owned())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut args = std::env::args().skip(1);
    let host = args.next().ok_or("missing argument HOST:PORT")?;
    let rounds: u32 = args.next().ok_or("missing argument ROUNDS")?.parse()?;

    let rest = Rest { host: host.clone(), http: reqwest::Client::new() };
    let (me, token) = rest.user("tested").await?;
    let (peer, peer_token) = rest.user("peer").await?;
    let created = rest.call("POST", "/api/admin/guilds", None, json!({"name": "home", "owner_id": me})).await?;
    let guild = text(&created["id"])?;
    let channel = text(&created["channels"][0]["id"])?;
    rest.call("PUT", &format!("/api/admin/guilds/{guild}/members/{peer}"), None, Value::Null).await?;

    let log = Arc::new(EventLog::default());
    let http = HttpBuilder::new(format!("Bot {token}"))
        .proxy(format!("http://{host}"))
        .ratelimiter_disabled(true)
        .build();
    let mut client = ClientBuilder::new_with_http(http, GatewayIntents::all())
        .event_handler(Handler(log.clone()))
        .await?;
    let shards = client.shard_manager.clone();
    let running = tokio::spawn(async move { client.start().await });

    log.wait_for(0, "ready").await?;
    log.wait_for(0, "guild home of 2").await?;
    let context = log.context.lock().await.clone().ok_or("ready without a context")?;
    let channel_id = ChannelId::new(channel.parse()?);
    let say = |content: String| {
        let path = format!("/api/v10/channels/{channel}/messages");
        let (rest, token) = (&rest, peer_token.clone());
        async move { rest.call("POST", &path, Some(&token), json!({"content": content})).await }
    };

    let mine = channel_id.say(&context.http, "hello").await?;
    log.wait_for(0, "message hello").await?;
    say("hi there".into()).await?;
    log.wait_for(0, "message hi there").await?;
    let history = channel_id.messages(&context.http, GetMessages::new().limit(10)).await?;
    let contents: Vec<_> = history.iter().map(|m| m.content.as_str()).collect();
    assert_eq!(contents, ["hi there", "hello"]);
    mine.react(&context.http, ReactionType::Unicode("👍".into())).await?;
    log.wait_for(0, "reaction 👍").await?;
    rest.call("POST", &format!("/api/v10/channels/{channel}/typing"), Some(&peer_token), Value::Null).await?;
    log.wait_for(0, &format!("typing {peer}")).await?;
    let members = GuildId::new(guild.parse()?).members(&context.http, Some(10), None).await?;
    assert_eq!(members.len(), 2);

    let mut expected: BTreeMap<String, u32> = BTreeMap::new();
    for round in 0..rounds {
        let (mode, expected_event) = [("tcp", "resumed"), ("reconnect", "resumed"), ("invalid", "ready")][round as usize % 3];
        let from = log.len().await;
        rest.disconnect(&me, mode).await?;
        if mode == "invalid" {
            // The session is invalid, so messages sent before the next one starts would be missed.
            log.wait_for(from, expected_event).await?;
        }
        for n in 0..5 {
            let content = format!("round {round} {n}");
            expected.insert(format!("message {content}"), 0);
            say(content).await?;
        }
        log.wait_for(from, expected_event).await?;
        log.wait_for(from, &format!("message round {round} 4")).await?;
    }
    for event in log.events.lock().await.iter() {
        if let Some(times) = expected.get_mut(event) {
            *times += 1;
        }
    }
    let wrong: Vec<_> = expected.iter().filter(|(_, times)| **times != 1).collect();
    assert!(wrong.is_empty(), "not received exactly once: {wrong:?}");

    shards.shutdown_all().await;
    running.await??;
    println!("all checks passed, with {rounds} disconnects");
    Ok(())
}
