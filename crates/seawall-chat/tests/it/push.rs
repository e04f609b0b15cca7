//! Tests push notifications against receivers on loopback.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::hmac;
use seawall_chat::Config;
use seawall_chat::push::WebhookConfig;
use seawall_testkit::http::receiver::{Received, Receiver};
use seawall_testkit::http::request;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::access::browser::Browser;
use crate::gateway_support::{ALL_INTENTS, Process, TestGuild, TestUser, config};
use crate::rest_support::text;

const SUBSCRIPTIONS: &str = "v10/users/@me/push-subscriptions";
const SECRET: [u8; 32] = [7; 32];
/// `push_browser.py` has the private key.
const P256DH: &str =
    "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";
const AUTH: &str = "BTBZMqHH6r4Tts7J_aSIgg";

fn trusting(services: &[&Receiver]) -> Config {
    let mut config = config();
    config.push.interval = Duration::from_millis(100);
    config.push.contact = "mailto:ops@example.org".to_owned();
    config.push.trusted_origins = services.iter().map(|service| service.url("")).collect();
    config
}

pub(crate) async fn with_webhook() -> (Process, Receiver, TempDir) {
    let (receiver, data, mut config) = (Receiver::start(), tempfile::tempdir().unwrap(), trusting(&[]));
    let secret_file = data.path().join("secret");
    std::fs::write(&secret_file, format!("whsec_{}", STANDARD.encode(SECRET))).unwrap();
    config.push.webhooks =
        vec![WebhookConfig { url: receiver.url("/in"), secret_file, ..Default::default() }];
    config.shards = 2;
    (Process::start_with(data.path(), config, &[]).await, receiver, data)
}

fn subscription(endpoint: &str) -> Value {
    json!({"endpoint": endpoint, "expirationTime": null, "keys": {"p256dh": P256DH, "auth": AUTH}})
}

async fn subscribe(chat: &Process, user: &TestUser, endpoint: &str) -> String {
    text(&chat.call_ok("POST", SUBSCRIPTIONS, &user.token, subscription(endpoint)).await["id"])
}

async fn list(chat: &Process, user: &TestUser) -> Vec<Value> {
    chat.call_ok("GET", SUBSCRIPTIONS, &user.token, Value::Null).await.as_array().unwrap().clone()
}

pub(crate) async fn direct(chat: &Process, from: &TestUser, to: &TestUser) -> TestGuild {
    let opened =
        chat.call_ok("POST", "v10/users/@me/channels", &from.token, json!({"recipient_id": to.id})).await;
    TestGuild { id: String::new(), channel: text(&opened["id"]) }
}

/// Has a nonce, so that a retry adds no message.
async fn send(chat: &Process, to: &TestGuild, from: &TestUser, nonce: usize, content: &str) -> Value {
    let body = json!({"content": content, "nonce": nonce, "enforce_nonce": true});
    chat.call_ok("POST", &format!("v10/channels/{}/messages", to.channel), &from.token, body).await
}

/// Without repeated deliveries, oldest first.
fn distinct(receiver: &Receiver) -> Vec<Received> {
    let by_id = receiver.requests().into_iter().map(|it| (it.header("idempotency-key").to_owned(), it));
    by_id.collect::<BTreeMap<_, _>>().into_values().collect()
}

/// The messages that a webhook has been told of, for one user.
pub(crate) fn count(receiver: &Receiver, user: &TestUser) -> u64 {
    let all = distinct(receiver).into_iter().map(|request| request.json()["data"].clone());
    all.filter(|data| data["user_id"] == user.id).map(|data| data["count"].as_u64().unwrap()).sum()
}

pub(crate) fn metric(chat: &Process, name: &str) -> u64 {
    chat.metric(&format!("seawall_chat_push_{name}_total"))
}

fn decrypt(requests: &[Received]) -> Vec<Value> {
    let mut python = needs::python(needs::HTTP_ECE);
    python.args(["-c", include_str!("push_browser.py")]);
    for request in requests {
        python.arg(request.header("authorization")).arg(URL_SAFE_NO_PAD.encode(&request.bytes));
    }
    let output = python.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout)
        .unwrap()
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_gets_direct_messages_and_visible_mentions_only() {
    let (chat, receiver, _data) = with_webhook().await;
    let (ann, ben, guild) = chat.seed().await;
    let (cy, hidden) = (chat.create_user("cy").await, chat.create_user("hidden").await);
    chat.join(&guild, &cy).await;
    chat.join(&guild, &hidden).await;
    let call = async |method, path: String, body| chat.call_ok(method, &path, &ann.token, body).await;
    let deny = json!({"type": 1, "deny": "1024"});
    call("PUT", format!("v10/channels/{}/permissions/{}", guild.channel, hidden.id), deny).await;
    let role =
        text(&call("POST", format!("v10/guilds/{}/roles", guild.id), json!({"name": "crew"})).await["id"]);
    call("PUT", format!("v10/guilds/{}/members/{}/roles/{role}", guild.id, cy.id), Value::Null).await;

    let silent = json!({"content": format!("<@{}>", ben.id), "flags": 4096});
    call("POST", format!("v10/channels/{}/messages", guild.channel), silent).await;
    let named = format!("<@{}> <@{}> <@{}>", ann.id, ben.id, hidden.id);
    let last = format!("@everyone, <@&{role}> and <@!{}> <@1>", ben.id);
    for (nonce, content) in ["plain", "@here", &named, &format!("<@&{role}>"), &last].into_iter().enumerate()
    {
        send(&chat, &guild, &ann, nonce, content).await;
    }
    send(&chat, &direct(&chat, &ann, &ben).await, &ann, 9, "hello").await;
    let previews = |preview: &str| {
        distinct(&receiver).iter().filter(|it| it.json()["data"]["message"]["preview"] == preview).count()
    };
    eventually("the last messages have arrived", async || {
        (previews("@everyone, @crew and @ben <@1>"), previews("hello")) == (2, 1)
            && count(&receiver, &ben) + count(&receiver, &cy) >= 5
    })
    .await;
    assert_eq!([&ann, &ben, &cy, &hidden].map(|user| count(&receiver, user)), [0, 3, 2, 0]);

    let request = &receiver.requests()[0];
    let signed = [request.header("webhook-id"), request.header("webhook-timestamp"), &request.body].join(".");
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &SECRET), signed.as_bytes());
    assert_eq!(request.header("webhook-signature"), format!("v1,{}", STANDARD.encode(signature)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connected_user_is_notified_only_if_the_connection_dies_or_at_level_4() {
    let (chat, receiver, _data) = with_webhook().await;
    let (ann, ben, _) = chat.seed().await;
    let (channel, mut session) = (direct(&chat, &ann, &ben).await, chat.session(&ben, ALL_INTENTS).await);
    send(&chat, &channel, &ann, 0, "seen").await;
    eventually("the first check has run", async || metric(&chat, "postponed") > 0).await;
    eventually("a heartbeat confirms it", async || {
        session.paced_heartbeat().await;
        metric(&chat, "seen") == 1
    })
    .await;

    // A phone that goes to sleep: first silent, then disconnected but resumable.
    for nonce in 1..=3 {
        send(&chat, &channel, &ann, nonce, &format!("asleep {nonce}")).await;
    }
    eventually("they are pending", async || metric(&chat, "messages") == 4).await;
    assert_eq!(receiver.requests(), []);
    drop(session);
    let data = &receiver.wait_for(1).await[0].json()["data"];
    assert_eq!((&data["count"], &data["message"]["preview"]), (&json!(3), &json!("asleep 3")));

    let mut session = chat.session(&ben, ALL_INTENTS).await;
    chat.call_ok("PUT", "admin/ladder", "", json!({"level": 4})).await;
    send(&chat, &channel, &ann, 4, "push only").await;
    eventually("it is pushed", async || {
        assert_eq!(session.paced_heartbeat().await, [] as [Value; 0]);
        count(&receiver, &ben) == 4
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pushes_share_one_token_that_has_a_contact_by_default() {
    let service = Receiver::start();
    service.respond("403 Forbidden", r#"{"reason":"BadJwtToken"}"#);
    let mut config = trusting(&[&service]);
    config.push.contact.clear();
    let data = tempfile::tempdir().unwrap();
    let chat = Process::start_with(data.path(), config, &[]).await;

    let (ann, ben, _) = chat.seed().await;
    for path in ["/phone", "/laptop"] {
        subscribe(&chat, &ben, &service.url(path)).await;
    }
    send(&chat, &direct(&chat, &ann, &ben).await, &ann, 0, "hello").await;

    // The third request is a retry.
    let requests = service.wait_for(3).await;
    let token = requests[0].header("authorization");
    assert!(requests.iter().all(|request| request.header("authorization") == token));
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&claims).unwrap()["sub"], "mailto:nobody@example.com");

    let status = chat.call_ok("GET", "admin/push", "", Value::Null).await;
    assert!(status.to_string().contains("set chat.push.contact"), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn web_push_is_encrypted_and_signed_and_services_fail_apart() {
    needs!(HTTP_ECE);
    let (good, busy, gone, broken) =
        (Receiver::start(), Receiver::start(), Receiver::start(), Receiver::start());
    busy.respond("429 Too Many Requests\r\nretry-after: 3600", "");
    gone.respond("410 Gone", "");
    broken.respond("403 Forbidden", "");
    let (data, config) = (tempfile::tempdir().unwrap(), trusting(&[&good, &busy, &gone, &broken]));
    let chat = Process::start_with(data.path(), config.clone(), &[]).await;
    let (ann, ben, _) = chat.seed().await;
    let channel = direct(&chat, &ann, &ben).await;
    send(&chat, &channel, &ann, 0, "before any subscription").await;
    let key = chat.call_ok("GET", "v10/push/key", &ben.token, Value::Null).await["public_key"].clone();
    for service in [&good, &busy, &gone, &broken] {
        subscribe(&chat, &ben, &service.url("/send/a?b")).await;
    }
    chat.kill();

    let chat = Process::start_with(data.path(), config, &[]).await;
    let sent = send(&chat, &channel, &ann, 1, &"é".repeat(2000)).await;
    let request = good.wait_for(1).await.remove(0);
    let headers = ["content-encoding", "urgency"].map(|name| request.header(name));
    assert_eq!((request.line.as_str(), headers), ("POST /send/a?b", ["aes128gcm", "high"]));
    assert!((80_000..=86_400).contains(&request.header("ttl").parse::<u32>().unwrap()));
    assert_eq!(request.header("topic").len(), 32);
    let opened = decrypt(&[request]).remove(0);
    assert_eq!((&opened["key"], &opened["claims"]["aud"]), (&key, &json!(good.url(""))));
    assert_eq!(opened["claims"]["sub"], "mailto:ops@example.org");
    let author = json!({"id": ann.id, "name": "ann"});
    let message = json!({"id": sent["id"], "author": author, "preview": "é".repeat(300) + "…"});
    assert_eq!((&opened["data"]["count"], &opened["data"]["message"]), (&json!(1), &message));

    let name = |service: &Receiver| format!("webpush:{}", service.url(""));
    let status = async |service: &Receiver| {
        let all = chat.call_ok("GET", "admin/push", "", Value::Null).await;
        let found =
            all["destinations"].as_array().unwrap().iter().find(|it| it["destination"] == name(service));
        found.cloned().unwrap_or_default()
    };
    eventually("each has had its effect", async || {
        list(&chat, &ben).await.len() == 3
            && status(&broken).await["failed"] == 1
            && status(&busy).await["last_error"] == "status 429"
    })
    .await;
    assert!(list(&chat, &ben).await.iter().all(|it| it["origin"] != gone.url("")));
    let second = send(&chat, &channel, &ann, 2, "deleted before its delivery").await;
    eventually("only the working service gets it", async || {
        distinct(&good).len() == 2
            && status(&busy).await["pending"] == 2
            && status(&broken).await["failed"] == 2
    })
    .await;
    assert_eq!(busy.requests().len(), 1);

    let path = format!("admin/push/failed?destination={}", name(&broken));
    assert_eq!(chat.call_ok("GET", &path, "", Value::Null).await["messages"][0]["error"], "status 403");
    let act = async |action, service| {
        chat.call("POST", &format!("admin/push/{action}"), "", json!({"destination": name(service)})).await
    };
    assert_eq!(act("discard", &broken).await, (200, json!({"messages": 2})));
    assert_eq!(act("discard", &broken).await.0, 404);
    let path = format!("v10/channels/{}/messages/{}", channel.channel, text(&second["id"]));
    chat.call_ok("DELETE", &path, &ann.token, Value::Null).await;
    busy.respond("201 Created", "");
    assert_eq!(act("retry", &busy).await.0, 200);
    eventually("nothing is left", async || status(&busy).await.is_null()).await;
    assert_eq!(distinct(&busy).len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_are_validated_bounded_and_end_with_the_token() {
    let service = Receiver::start();
    let chat = Process::standalone(trusting(&[&service])).await;
    let (ann, ben, _) = chat.seed().await;
    let (valid, other) = (service.url("/a"), Receiver::start());
    let off_the_curve = P256DH.replace("BCVx", "BCVy");
    for (body, field) in [
        (subscription(&other.url("/a")), "/endpoint"),
        (subscription(&other.url("/a").replace("http:", "https:")), "/endpoint"),
        (json!({"endpoint": valid}), "/keys"),
        (json!({"endpoint": valid, "keys": null}), "/keys"),
        (json!({"endpoint": valid, "keys": {"p256dh": off_the_curve, "auth": AUTH}}), "/keys/p256dh"),
        (json!({"endpoint": valid, "keys": {"p256dh": P256DH, "auth": "AAAA"}}), "/keys/auth"),
    ] {
        let (status, error) = chat.call("POST", SUBSCRIPTIONS, &ben.token, body).await;
        assert!(status == 400 && error["errors"].pointer(field).is_some(), "{field}: {error}");
    }
    let id = subscribe(&chat, &ben, &valid).await;
    for n in 1..16 {
        subscribe(&chat, &ben, &service.url(&format!("/{n}"))).await;
    }
    assert_eq!(chat.call("POST", SUBSCRIPTIONS, &ben.token, subscription(&service.url("/17"))).await.0, 400);
    assert_eq!((subscribe(&chat, &ben, &valid).await, list(&chat, &ben).await.len()), (id.clone(), 16));
    let path = format!("{SUBSCRIPTIONS}/{id}");
    assert_eq!(chat.call("DELETE", &path, &ann.token, Value::Null).await.0, 404);
    chat.call_ok("DELETE", &path, &ben.token, Value::Null).await;
    assert_eq!(list(&chat, &ben).await.len(), 15);

    // Logging out ends the subscription of that login, and no other.
    let mut browser = Browser::new(chat.addr);
    browser.send("POST", "/login", &[("token", &ben.token)]).await;
    subscribe(&chat, &TestUser { token: browser.token().unwrap(), ..ben.clone() }, &valid).await;
    browser.send("POST", "/logout", &[]).await;
    assert_eq!(list(&chat, &ben).await.len(), 15);

    let reset = chat.call_ok("POST", &format!("admin/users/{}/token", ben.id), "", Value::Null).await;
    assert_eq!(list(&chat, &TestUser { token: text(&reset["token"]), ..ben }).await.len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_message_is_counted_once_across_processes_and_a_killed_owner() {
    needs!(HTTP_ECE, POSTGRES);
    let (postgres, service) = (Cluster::start_new(&[]).await.unwrap(), Receiver::start());
    let (url, dirs) = (postgres.url(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let mut owner = Process::start_on(dirs[0].path(), trusting(&[&service]), Some(&url)).await;
    let mut other = Process::start_on(dirs[1].path(), trusting(&[&service]), Some(&url)).await;
    let mut owns_first = false;
    eventually("the ranges have moved", async || {
        let report = request(other.addr, "GET", "/-/ownership", "", b"").await.json();
        let members = report["members"].as_array().unwrap();
        owns_first = members.iter().any(|member| member["is_self"] == true && member["ranges"][0] == 0);
        report["is_settled"] == true && members.iter().filter(|it| it["ranges"][0].is_u64()).count() == 2
    })
    .await;
    if owns_first {
        std::mem::swap(&mut owner, &mut other);
    }
    let (ann, ben, guild) = other.seed().await;
    subscribe(&other, &ben, &service.url("/a")).await;
    let session = other.session(&ben, ALL_INTENTS).await;
    let mention = async |nonce| send(&other, &guild, &ann, nonce, &format!("<@{}> {nonce}", ben.id)).await;
    let mut sent = 0;
    eventually("the owner finds the session on the other process", async || {
        mention(sent).await;
        sent += 1;
        metric(&owner, "postponed") + metric(&other, "postponed") > 0
    })
    .await;
    mention(sent).await;
    owner.kill();
    let last = mention(sent + 1).await;
    drop(session);
    let mut counted = 0;
    eventually("all messages have been pushed", async || {
        let opened = if service.requests().is_empty() { Vec::new() } else { decrypt(&distinct(&service)) };
        counted = opened.iter().map(|it| it["data"]["count"].as_u64().unwrap() as usize).sum();
        counted >= sent + 2 && opened.iter().any(|it| it["data"]["message"]["id"] == last["id"])
    })
    .await;
    assert_eq!(counted, sent + 2);

    let rows = || postgres.psql(b"SELECT 'rows=' || count(*) FROM chat_0.chat_push_subscriptions").unwrap();
    assert!(rows().contains("rows=1"));
    other.call_ok("DELETE", &format!("admin/users/{}", ben.id), "", Value::Null).await;
    assert!(rows().contains("rows=0"));
}
