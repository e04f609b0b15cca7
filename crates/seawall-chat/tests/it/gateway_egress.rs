//! What a process reads from PostgreSQL, counted on the wire.

use std::sync::{Arc, Mutex};

use seawall_chat::Config;
use seawall_chat::id::Id;
use seawall_chat::push::WebhookConfig;
use seawall_chat::storage::{hk_guild, hk_user};
use seawall_cluster::ownership::Range;
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::http::request;
use seawall_testkit::needs;
use seawall_testkit::round_trips::RoundTrips;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::servers::redis::nodes::Node;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::RwLock;

use crate::cache_support::postgres;
use crate::gateway_cluster::settle;
use crate::gateway_support::{ALL_INTENTS, Process, TestGuild, TestUser, config};
use crate::rest_support::text;

const MESSAGES: usize = 20;

/// What PostgreSQL has sent on each of a process's connections.
#[derive(Default)]
struct Tap {
    received: Mutex<Vec<Vec<u8>>>,
    /// Its writer delays everything that PostgreSQL sends.
    gate: RwLock<()>,
}

impl Tap {
    async fn relay(self: Arc<Tap>, client: TcpStream, server: TcpStream) -> std::io::Result<()> {
        client.set_nodelay(true).and(server.set_nodelay(true))?;
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
            (client.into_split(), server.into_split());
        tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
        let index = {
            let mut received = self.received.lock().unwrap();
            received.push(Vec::new());
            received.len() - 1
        };
        let mut buffer = vec![0; 1 << 16];
        while let count @ 1.. = from_server.read(&mut buffer).await? {
            self.received.lock().unwrap()[index].extend(&buffer[..count]);
            drop(self.gate.read().await);
            to_client.write_all(&buffer[..count]).await?;
        }
        Ok(())
    }
}

/// A process that reaches PostgreSQL through a [`Tap`].
struct Tapped {
    chat: Process,
    tap: Arc<Tap>,
    _data: TempDir,
}

impl Tapped {
    async fn start(postgres: &Cluster, config: &Config) -> Tapped {
        let (listener, server) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), postgres.address());
        let url = postgres.url().replace(&server.to_string(), &listener.local_addr().unwrap().to_string());
        let (tap, data) = (Arc::<Tap>::default(), tempfile::tempdir().unwrap());
        let shared = tap.clone();
        tokio::spawn(async move {
            while let (Ok((client, _)), Ok(server)) =
                (listener.accept().await, TcpStream::connect(server).await)
            {
                tokio::spawn(shared.clone().relay(client, server));
            }
        });
        Tapped { chat: Process::start_on(data.path(), config.clone(), Some(&url)).await, tap, _data: data }
    }

    /// How often PostgreSQL has sent it this text.
    fn copies(&self, text: &str) -> usize {
        let received = self.tap.received.lock().unwrap();
        received.iter().map(|bytes| String::from_utf8_lossy(bytes).matches(text).count()).sum()
    }

    async fn owns(&self, range: Range) -> bool {
        let report = request(self.chat.addr, "GET", "/-/ownership", "", b"").await.json();
        let own = report["members"].as_array().unwrap().iter().find(|member| member["is_self"] == true);
        own.unwrap()["ranges"].as_array().unwrap().contains(&json!(range.index()))
    }

    /// Creates guilds, through `via`, until this process owns one.
    async fn guild(&self, via: &Process, owner: &TestUser) -> TestGuild {
        loop {
            let guild = via.create_guild(owner).await;
            if self.owns(range(hk_guild, &guild.id)).await {
                until_found(via, &guild, owner, 0).await;
                return guild;
            }
        }
    }
}

fn range(hk: fn(Id) -> i64, id: &str) -> Range {
    Range::of(hk(id.parse().unwrap()))
}

async fn pair(postgres: &Cluster, config: &Config) -> (Tapped, Tapped) {
    let (a, b) = (Tapped::start(postgres, config).await, Tapped::start(postgres, config).await);
    settle(&[&a.chat, &b.chat]).await;
    (a, b)
}

async fn direct(chat: &Process, from: &TestUser, to: &TestUser) -> TestGuild {
    let opened =
        chat.call_ok("POST", "v10/users/@me/channels", &from.token, json!({"recipient_id": to.id})).await;
    TestGuild { id: String::new(), channel: text(&opened["id"]) }
}

/// Waits until the guild's index has `count` messages. It asks for a page beyond them, so that none is read.
async fn until_found(chat: &Process, guild: &TestGuild, user: &TestUser, count: usize) {
    let path = format!("v10/guilds/{}/messages/search?author_id={}&offset=100", guild.id, user.id);
    eventually("the messages are indexed", async || {
        let (status, found) = chat.call("GET", &path, &user.token, Value::Null).await;
        status == 200 && found["total_results"] == count
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn process_reads_a_message_once_for_each_part_that_needs_it() {
    needs!(POSTGRES, REDIS);
    let (postgres, redis, receiver) = (postgres().await, Node::start().await.unwrap(), Receiver::start());
    let (mut config, secret) = (config(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&secret, format!("whsec_{}", "A".repeat(32))).unwrap();
    let secret_file = secret.path().into();
    config.push.webhooks = vec![WebhookConfig { url: receiver.url("/"), secret_file, ..Default::default() }];
    config.redis.url = format!("redis://{}", redis.address());
    let (a, b) = pair(&postgres, &config).await;
    let (ann, eve) = (a.chat.create_user("ann").await, a.chat.create_user("eve").await);
    let ben = a.chat.create_user("ben").await;
    let (far, near) = (a.guild(&a.chat, &ann).await, a.guild(&a.chat, &ann).await);
    a.chat.join(&far, &ben).await;
    let (indexed, private) = (b.guild(&a.chat, &ann).await, direct(&a.chat, &ann, &ben).await);
    let send = async |guild: &TestGuild, content: &str| {
        for _ in 0..MESSAGES {
            a.chat.send_message(guild, &ann, content).await;
        }
    };
    let mut session = b.chat.session(&eve, ALL_INTENTS).await;
    send(&far, "far-message").await;
    send(&indexed, "indexed-message").await;
    let (path, name) = (format!("v10/channels/{}", far.channel), json!({"name": "far-channel"}));
    a.chat.call_ok("PATCH", &path, &ann.token, name).await;
    send(&private, "private-message").await;
    a.chat.join(&near, &eve).await;
    session.next_dispatch("GUILD_CREATE").await;
    send(&near, "near-message").await;
    for _ in 0..MESSAGES {
        assert_eq!(session.next_content().await, "near-message");
    }
    for guild in [&far, &indexed, &near] {
        until_found(&a.chat, guild, &ann, MESSAGES).await;
    }
    eventually("the direct message notifies", async || !receiver.requests().is_empty()).await;

    // The audience of each of that guild's events: its joins, its messages and the change of its channel.
    let far_event = format!(r#""guild":"{}""#, far.id);
    assert!(a.copies(&far_event) > MESSAGES);
    let texts = [&*far_event, "far-message", "indexed-message", "near-message"];
    assert_eq!(texts.map(|text| b.copies(text)), [0, 0, MESSAGES, MESSAGES], "{texts:?}");
    // For its gateway, which has cached the guild, and for its index.
    assert_eq!(a.copies("far-message"), 2 * MESSAGES);
    // The process that creates notifications reads direct messages, and each notification reads one for its preview.
    let for_push = if b.owns(Range::FIRST).await { MESSAGES } else { 0 };
    assert!(b.copies("private-message") < for_push + MESSAGES / 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_are_read_together_with_a_join_are_delivered() {
    needs!(POSTGRES);
    let postgres = postgres().await;
    let (a, b) = pair(&postgres, &config()).await;
    let ann = a.chat.create_user("ann").await;
    let (guild, mut eve) = (a.guild(&a.chat, &ann).await, a.chat.create_user("eve").await);
    while !a.owns(range(hk_user, &eve.id)).await {
        eve = a.chat.create_user(&format!("eve{}", eve.id)).await;
    }
    let mut session = b.chat.session(&eve, ALL_INTENTS).await;

    let delay = b.tap.gate.write().await;
    a.chat.send_message(&guild, &ann, "before").await;
    a.chat.join(&guild, &eve).await;
    for number in 0..5 {
        a.chat.send_message(&guild, &ann, &number.to_string()).await;
    }
    drop(delay);
    a.chat.send_message(&guild, &ann, "5").await;
    assert_eq!(session.next_dispatch("GUILD_CREATE").await["id"], guild.id);
    for number in 0..=5 {
        assert_eq!(session.next_content().await, number.to_string());
    }
}

/// The commit with its notification, the poll with the payload, and the gateway's journal. A reply to an older message reads once before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_reaches_a_session_on_another_process_within_four_round_trips() {
    needs!(POSTGRES);
    let postgres = postgres().await;
    let relay = RoundTrips::start(postgres.address()).await.unwrap();
    let url = postgres.url().replace(&postgres.address().to_string(), &relay.address().to_string());
    let data = [(); 2].map(|()| tempfile::tempdir().unwrap());

    let owner = Process::start_on(data[0].path(), config(), Some(&url)).await;
    let (ann, ben, guild) = owner.seed().await;
    let first = owner.send_message(&guild, &ann, "first").await;
    let direct =
        owner.call_ok("POST", "v10/users/@me/channels", &ann.token, json!({"recipient_id": ben.id})).await;
    let follower = Config { follower_only: true, ..config() };
    let gateway = Process::start_on(data[1].path(), follower, Some(&url)).await;
    let mut session = gateway.session(&ann, ALL_INTENTS).await;

    let plain = json!({"content": "hello"});
    let reply = reply_to(&first);
    let mut newest = Value::Null;
    for (name, channel, body, budget) in [
        ("a message", &first["channel_id"], &plain, 3),
        ("a reply", &first["channel_id"], &reply, 4),
        ("a reply to the newest message", &first["channel_id"], &Value::Null, 3),
        ("a DM", &direct["id"], &plain, 3),
    ] {
        let path = format!("v10/channels/{}/messages", channel.as_str().unwrap());
        let deliver = async || {
            let body = if body.is_null() { reply_to(&newest) } else { body.clone() };
            let send = owner.call_ok("POST", &path, &ann.token, body);
            let (sent, received) = tokio::join!(send, session.next_content());
            assert_eq!(received, "hello");
            newest = sent;
        };
        relay.assert_at_most(budget, name, deliver).await;
    }
}

fn reply_to(message: &Value) -> Value {
    json!({"content": "hello", "message_reference": {"message_id": message["id"], "fail_if_not_exists": false}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reply_quotes_a_recent_message_as_it_is_stored() {
    needs!(POSTGRES);
    let postgres = postgres().await;
    let data = tempfile::tempdir().unwrap();
    let owner = Process::start_on(data.path(), config(), Some(&postgres.url())).await;
    let (ann, ben, guild) = owner.seed().await;
    let messages = format!("v10/channels/{}/messages", guild.channel);

    for (method, suffix, body) in [
        ("GET", "", Value::Null),
        ("PATCH", "", json!({"content": "edited"})),
        ("PUT", "/reactions/%F0%9F%94%A5/@me", Value::Null),
        ("DELETE", "", Value::Null),
    ] {
        let fields = json!({"content": format!("<@{}>", ben.id), "nonce": method});
        let message = owner.call_ok("POST", &messages, &ann.token, fields).await;
        let path = format!("{messages}/{}", message["id"].as_str().unwrap());
        owner.call_ok(method, &format!("{path}{suffix}"), &ann.token, body).await;

        let reply = owner.call_ok("POST", &messages, &ann.token, reply_to(&message)).await;
        let stored = match method {
            "DELETE" => Value::Null,
            _ => owner.call_ok("GET", &path, &ann.token, Value::Null).await,
        };
        assert_eq!(reply["referenced_message"], stored, "after {method}");
    }
}

/// On one shard, the message's own write checks the membership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn direct_message_is_refused_as_soon_as_the_recipient_is_out_of_reach() {
    needs!(POSTGRES);
    let postgres = postgres().await;
    let data = tempfile::tempdir().unwrap();
    let owner = Process::start_on(data.path(), config(), Some(&postgres.url())).await;
    let (ann, ben, guild) = owner.seed().await;
    let direct =
        owner.call_ok("POST", "v10/users/@me/channels", &ann.token, json!({"recipient_id": ben.id})).await;
    let path = format!("v10/channels/{}/messages", direct["id"].as_str().unwrap());
    let member = format!("v10/guilds/{}/members/{}", guild.id, ben.id);
    let assert_refused = async |sender: &TestUser| {
        eventually("the message is refused", async || {
            owner.call("POST", &path, &sender.token, json!({"content": "refused"})).await.1["code"] == 50007
        })
        .await;
    };

    for sender in [&ann, &ben] {
        owner.call_ok("POST", &path, &sender.token, json!({"content": "allowed"})).await;
        owner.call_ok("DELETE", &member, &ann.token, Value::Null).await;
        assert_refused(sender).await;
        owner.join(&guild, &ben).await;
    }

    // Another common guild takes the place of the one that the write checks.
    owner.call_ok("POST", &path, &ann.token, json!({"content": "allowed"})).await;
    owner.join(&owner.create_guild(&ann).await, &ben).await;
    owner.call_ok("DELETE", &member, &ann.token, Value::Null).await;
    owner.call_ok("POST", &path, &ann.token, json!({"content": "allowed"})).await;

    owner.call_ok("POST", &format!("admin/users/{}/deactivate", ben.id), "", Value::Null).await;
    assert_refused(&ann).await;
    assert!(!owner.call_ok("GET", &path, &ann.token, Value::Null).await.to_string().contains("refused"));
}
