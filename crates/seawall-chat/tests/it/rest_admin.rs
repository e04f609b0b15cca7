//! Tests of the admin API.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use seawall_chat::api::admin::{KickMode, SessionInfo, SessionRequest, SessionsHandle};
use seawall_chat::api::{self, ApiParts};
use seawall_chat::degradation::Degradation;
use seawall_chat::gateway::Replica;
use seawall_chat::owner;
use seawall_chat::search::Search;
use seawall_chat::storage::Storage;
use seawall_net::admission::Admission;
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upstream};
use seawall_net::listeners::Purpose;
use seawall_net::server::{Limits, Server};
use seawall_policy::Mono;
use seawall_store::Position;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::rest_support::{
    Chat, OPERATOR_TOKEN, chat, chat_with_operator_token, files, golden, host, no_limits, setup, text,
};

/// Passes every request to the router.
struct PassThrough;

impl Exchange for PassThrough {
    type Held = Infallible;
    fn on_head(&self, _: &Head<'_>, _: Mono, _: &mut InlineResponse) -> Next<Infallible> {
        Next::General
    }
    fn on_upstream(&self, held: &mut Infallible, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }
    fn on_end(&self, held: Infallible, _: Finish, _: Mono) {
        match held {}
    }
}

/// Starts only the REST API. The test plays the gateway through the returned receiver.
async fn without_gateway() -> (Chat, mpsc::Receiver<SessionRequest>) {
    let data = tempfile::tempdir().unwrap();
    let host = host();
    let storage = Storage::open(files(data.path(), &host), 1, &host).await.unwrap();
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let bound = host.listeners.tcp("chat.listen", listen, Purpose::Proxy).unwrap();
    let addr = bound.addr;
    let limits = owner::limits::Limits::default();
    let owner = owner::start(storage.clone(), limits, &host, addr).await.unwrap();
    let (sessions, requests) = SessionsHandle::new();
    let search = Search::start(storage.clone(), owner.clone(), data.path(), &host);
    let parts = ApiParts {
        replica: Arc::new(Replica::new(storage.clone(), &[Position(0)])),
        storage,
        owner,
        search,
        degradation: Degradation::new(Default::default(), host.clock.now(), &host.metrics),
        sessions: Some(sessions),
        hub: None,
        accounts: None,
        push: None,
        media: None,
        gateway_url: String::new(),
        identify_max: 1,
        body_max: 1 << 16,
        rates: no_limits(),
    };
    let server = Server {
        exchange: Arc::new(PassThrough),
        general: api::router(parts, &host),
        admission: Admission::new(1024, &host.metrics),
        limits: Limits::default(),
        ops: None,
    };
    let serving = host.clone();
    host.tasks.critical("chat-http", async move {
        server.serve(bound, &serving).await;
    });
    (Chat::new(addr, host, data), requests)
}

#[tokio::test]
async fn admin_creates_and_finds_users_and_guilds() {
    let chat = chat().await;
    let body = json!({ "username": "Alice", "global_name": "Al", "bot": false });
    let created = chat.admin("POST", "/users", body).await;
    assert_eq!(created.status, 201);
    let created = created.ok();
    let user = json!({
        "id": "<id>", "username": "Alice", "discriminator": "0", "global_name": "Al", "avatar": null, "bot": false,
        "public_flags": 0, "flags": 0, "primary_guild": null,
    });
    golden(&created, &json!({ "user": user, "token": "<any>" }));
    let id = text(&created["user"]["id"]);
    for name in ["Alice", "alice"] {
        let state = json!({ "created_at": "<time>", "deactivated_at": null, "administrator": false, "owner_id": null });
        let account = seawall_chat::model::extended(&created["user"], state);
        golden(&chat.admin_get(&format!("/users?username={name}")).await.ok(), &json!([account]));
    }
    assert_eq!(chat.admin_get("/users?username=bob").await.ok(), json!([]));
    assert_eq!(chat.admin_get("/users?username=").await.code(), (400, Some(50035)));
    let taken = chat.admin("POST", "/users", json!({ "username": "ALICE" })).await;
    assert_eq!(taken.json()["errors"]["username"]["_errors"][0]["code"], "USERNAME_ALREADY_TAKEN");

    let created = chat.admin("POST", "/guilds", json!({ "name": "guild", "owner_id": id })).await;
    assert_eq!(created.status, 201);
    let guild = text(&created.ok()["id"]);
    let listed = chat.admin_get(&format!("/guilds?user_id={id}")).await.ok();
    assert_eq!(listed, json!([{ "id": guild, "name": "guild", "owner_id": id, "members": 1 }]));
    let unknown = chat.admin("POST", "/guilds", json!({ "name": "guild", "owner_id": "1" })).await;
    assert_eq!(unknown.code(), (404, Some(10013)));
    let again = chat.admin("PUT", &format!("/guilds/{guild}/members/{id}"), Value::Null).await;
    assert_eq!(again.status, 204, "already a member");
    let unknown = chat.admin("PUT", &format!("/guilds/{guild}/members/1"), Value::Null).await;
    assert_eq!(unknown.code(), (404, Some(10013)));
    let unknown = chat.admin("PUT", &format!("/guilds/1/members/{id}"), Value::Null).await;
    assert_eq!(unknown.code(), (404, Some(10004)));
    assert_eq!(chat.admin_get("/nothing").await.code(), (404, Some(0)));
    assert_eq!(chat.admin("PATCH", "/users", Value::Null).await.code(), (405, Some(0)));
}

#[tokio::test]
async fn token_reset_takes_effect_immediately() {
    let chat = chat().await;
    let user = chat.user("somebody").await;
    assert_eq!(chat.get("/users/@me", &user.token).await.status, 200);
    let reset = chat.admin("POST", &format!("/users/{}/token", user.id), Value::Null).await.ok();
    let token = text(&reset["token"]);
    assert_eq!(reset, json!({ "token": token }));
    assert_eq!(chat.get("/users/@me", &user.token).await.status, 401, "even though it was just cached");
    assert_eq!(chat.get("/users/@me", &token).await.status, 200);
    assert_eq!(chat.admin("POST", "/users/1/token", Value::Null).await.code(), (404, Some(10013)));
}

#[tokio::test]
async fn configured_operator_token_is_required() {
    let chat = chat_with_operator_token().await;
    let user = async |headers: &str| chat.raw("GET", "/api/admin/users?username=a", headers, b"").await;
    assert_eq!(user("").await.code(), (403, Some(50001)), "a local proxy may add no forwarding header");
    assert_eq!(user("Authorization: Bearer s3cre\r\n").await.code(), (403, Some(50001)));
    let token = format!("Authorization: Bearer {OPERATOR_TOKEN}\r\n");
    assert_eq!(user(&token).await.ok(), json!([]));
    assert_eq!(user(&format!("X-Forwarded-For: 192.0.2.1\r\n{token}")).await.ok(), json!([]));
}

#[tokio::test]
async fn without_operator_token_only_local_callers_are_allowed() {
    let (chat, fixture) = setup().await;
    let routes = [
        ("POST", "/users"),
        ("GET", "/users?username=owner"),
        ("POST", "/users/1/token"),
        ("POST", "/guilds"),
        ("GET", "/guilds?user_id=1"),
        ("PUT", "/guilds/1/members/1"),
        ("GET", "/sessions"),
        ("POST", "/sessions/x/kick"),
    ];
    for (method, path) in routes {
        for header in [
            "X-Forwarded-For: 127.0.0.1\r\n".to_owned(),
            "Origin: http://evil.example\r\n".to_owned(),
            "Sec-Fetch-Site: same-origin\r\n".to_owned(),
            "Via: 1.1 proxy\r\n".to_owned(),
            format!("X-Forwarded-For: 192.0.2.1\r\nAuthorization: Bot {}\r\n", fixture.owner.token),
            "X-Forwarded-For: 192.0.2.1\r\nAuthorization: Bearer s3cre\r\n".to_owned(),
        ] {
            let response = chat.raw(method, &format!("/api/admin{path}"), &header, b"").await;
            assert_eq!(response.code(), (403, Some(50001)), "{method} {path} {header}");
        }
    }
    // A web page in a local browser can send this request without a CORS preflight.
    let body = br#"{"username":"mallory"}"#;
    let simple = chat.raw("POST", "/api/admin/users", "Content-Type: text/plain\r\n", body).await;
    assert_eq!(simple.status, 400);
    assert_eq!(chat.admin_get("/users?username=mallory").await.ok(), json!([]));
}

#[tokio::test]
async fn sessions_are_listed_and_kicked_through_the_gateway() {
    let (chat, mut requests) = without_gateway().await;
    let user = chat.user("somebody").await;
    let session = SessionInfo {
        id: "abc".to_owned(),
        user: user.id.parse().unwrap(),
        connected: true,
        seq: 7,
        guilds: 2,
        intents: 513,
        gateway: "00c0ffee".to_owned(),
    };
    let (kicks_tx, mut kicks) = tokio::sync::mpsc::unbounded_channel();
    chat.host.tasks.critical("test-gateway", async move {
        while let Some(request) = requests.recv().await {
            match request {
                SessionRequest::List(reply) => reply.send(vec![session.clone(), session.clone()]).unwrap(),
                SessionRequest::Kick { session, mode, reply } => {
                    reply.send(session == "abc").unwrap();
                    kicks_tx.send((session, mode)).unwrap();
                }
            }
        }
    });
    let one = json!({
        "id": "abc", "user": { "id": user.id, "username": "somebody" }, "connected": true, "seq": 7, "guilds": 2,
        "intents": 513, "gateway": "00c0ffee",
    });
    assert_eq!(chat.admin_get("/sessions").await.ok(), json!([one, one]));
    assert_eq!(chat.admin_get("/sessions?limit=1").await.ok(), json!([one]));
    for (mode, expected) in
        [("tcp", KickMode::Tcp), ("reconnect", KickMode::Reconnect), ("invalid", KickMode::Invalid)]
    {
        let kicked = chat.admin("POST", "/sessions/abc/kick", json!({ "how": mode })).await;
        assert_eq!(kicked.status, 204);
        assert_eq!(kicks.recv().await, Some(("abc".to_owned(), expected)));
    }
    let unknown = chat.admin("POST", "/sessions/def/kick", json!({ "how": "tcp" })).await;
    assert_eq!(unknown.code(), (404, Some(0)));
    for invalid in [json!({}), json!({ "how": "gently" }), json!({ "how": 5 })] {
        let response = chat.admin("POST", "/sessions/abc/kick", invalid).await;
        assert!(response.json()["errors"]["how"]["_errors"].is_array(), "{response:?}");
    }
}
