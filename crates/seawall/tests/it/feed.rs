//! End-to-end tests of the feed API, with real processes and a real graph.

use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use seawall_policy::placement::spread::{Shards, Spread};
use seawall_rig::fault::corruption::Corruption;
use seawall_testkit::http::Response;
use seawall_testkit::http::blocking::Connection;
use serde_json::{Value, json};

use crate::feed_delivery::metric;
use crate::harness::{Site, UpProcess, assert_contains, eventually, http_get, request};

/// A busy machine exceeds the default of 150 ms, and the feed is then cached in chronological order.
const LONG_RANK_TIMEOUT: &str = "--set=feed.rank_timeout=3s";

/// A registry, a graph and a feed.
pub(crate) struct FeedFixture {
    pub(crate) site: Site,
    pub(crate) up: UpProcess,
}

/// A user and their token.
#[derive(Clone)]
pub(crate) struct User {
    pub(crate) id: String,
    pub(crate) token: String,
}

impl FeedFixture {
    pub(crate) fn start(args: &[&str]) -> FeedFixture {
        FeedFixture::start_in(Site::temporary(), args)
    }

    fn start_in(site: Site, args: &[&str]) -> FeedFixture {
        let common = ["registry", "graph", "feed", "--set", "feed.shed.steps=[{}]", LONG_RANK_TIMEOUT];
        let up = site.start(&[&common[..], args].concat());
        FeedFixture { site, up }
    }

    /// Starts the registry, the graph and the feed as separate processes, and returns them in that order.
    fn start_separately() -> (UpProcess, UpProcess, FeedFixture) {
        let site = Site::temporary();
        let (registry, graph) = (site.up(&["registry"]), site.up(&["graph"]));
        let mut up = site.up(&["feed", "--set", "feed.shed.steps=[{}]"]);
        up.wait_ready(&[site.graph, site.feed]);
        (registry, graph, FeedFixture { site, up })
    }

    pub(crate) fn request(&self, user: Option<&User>, method: &str, path: &str, body: &Value) -> Response {
        self.request_with(user, method, path, body, &[])
    }

    pub(crate) fn request_with(
        &self,
        user: Option<&User>,
        method: &str,
        path: &str,
        body: &Value,
        extra_headers: &[&str],
    ) -> Response {
        let token = user.map(|user| format!("Authorization: Bearer {}", user.token));
        let headers: Vec<&str> =
            token.iter().map(String::as_str).chain(extra_headers.iter().copied()).collect();
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let path = format!("/api/v1{path}");
        request(self.site.feed, method, &path, "localhost", &headers, body.as_bytes())
    }

    pub(crate) fn request_ok(&self, user: &User, method: &str, path: &str, body: &Value) -> Value {
        let response = self.request(Some(user), method, path, body);
        assert!((200..300).contains(&response.status), "{method} {path}: {response:?}");
        response.json()
    }

    pub(crate) fn get(&self, user: &User, path: &str) -> Value {
        self.request_ok(user, "GET", path, &Value::Null)
    }

    pub(crate) fn put(&self, user: &User, path: &str) -> Value {
        self.request_ok(user, "PUT", path, &Value::Null)
    }

    pub(crate) fn delete(&self, user: &User, path: &str) -> Value {
        self.request_ok(user, "DELETE", path, &Value::Null)
    }

    pub(crate) fn create_users<const N: usize>(&self, handles: [&str; N]) -> [User; N] {
        handles.map(|handle| self.create_user(handle))
    }

    pub(crate) fn create_user(&self, handle: &str) -> User {
        let created = self.request(None, "POST", "/users", &json!({"handle": handle, "name": handle}));
        assert_eq!(created.status, 201, "{}", created.text());
        let created = created.json();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        User { id: text(&created["user"]["id"]), token: text(&created["token"]) }
    }

    pub(crate) fn post(&self, user: &User, text: &str) -> String {
        self.request_ok(user, "POST", "/posts", &json!({"text": text}))["id"].as_str().unwrap().to_owned()
    }

    pub(crate) fn follow(&self, user: &User, other: &User) {
        self.put(user, &format!("/users/{}/follow", other.id));
    }

    /// Opens the user's event stream, resuming after `last` if that is a valid event id.
    pub(crate) fn events(&self, user: &User, last: &str) -> BufReader<TcpStream> {
        let mut events = Connection::open(self.site.feed).unwrap();
        let headers = format!("Authorization: Bearer {}\r\nLast-Event-ID: {last}\r\n", user.token);
        events.send("GET", "/api/v1/events", &headers, b"").unwrap();
        events.stream
    }

    /// The post texts of the user's home feed, in order.
    pub(crate) fn home(&self, user: &User) -> Vec<String> {
        texts(&self.get(user, "/home?limit=100"))
    }
}

pub(crate) fn texts(page: &Value) -> Vec<String> {
    page["items"].as_array().unwrap().iter().map(|item| item["text"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn posts_and_shares_reach_followers() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob, eve] = fixture.create_users(["ada", "bob", "eve"]);
    let empty = fixture.get(&bob, "/home");
    assert!(texts(&empty).is_empty() && empty["notice"].is_string(), "{empty}");

    fixture.post(&ada, "before anybody follows");
    fixture.follow(&bob, &ada);
    assert_eq!(fixture.home(&bob), ["before anybody follows"], "a follow takes effect at once");
    fixture.post(&ada, "after");
    assert!(fixture.home(&ada).contains(&"after".to_owned()), "authors see their own posts at once");
    eventually("the post is delivered to bob", || fixture.home(&bob).contains(&"after".to_owned()));
    assert!(fixture.home(&eve).is_empty());

    let shared = fixture.post(&eve, "from eve");
    fixture.put(&ada, &format!("/posts/{shared}/share"));
    eventually("ada's share is delivered to bob", || fixture.home(&bob).contains(&"from eve".to_owned()));
    // Timestamps have a resolution of one second.
    std::thread::sleep(Duration::from_millis(1_100));
    fixture.post(&ada, "a moment later");
    eventually("the later post is delivered to bob", || fixture.home(&bob).len() == 4);
    let page = fixture.get(&bob, "/home?order=latest");
    assert_eq!(texts(&page)[0], "a moment later");
    let item = page["items"].as_array().unwrap().iter().find(|item| item["text"] == "from eve").unwrap();
    assert_eq!((&item["shared_by"]["handle"], &item["author"]["handle"]), (&json!("ada"), &json!("eve")));

    let explanation = fixture.get(&bob, &format!("/posts/{shared}/why"));
    assert_eq!(explanation["words"][0], "Somebody you follow shared it.", "{explanation}");
    assert!(!explanation["points"].as_array().unwrap().is_empty(), "the ranker was called: {explanation}");
    fixture.delete(&bob, &format!("/users/{}/follow", ada.id));
    assert!(fixture.home(&bob).is_empty());
}

#[test]
fn pagination_returns_each_post_once_despite_new_posts() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob, eve] = fixture.create_users(["ada", "bob", "eve"]);
    fixture.follow(&bob, &ada);
    fixture.follow(&bob, &eve);
    let mut expected: Vec<String> = (0..45).map(|n| format!("post {n}")).collect();
    for (n, text) in expected.iter().enumerate() {
        fixture.post(if n % 3 == 0 { &eve } else { &ada }, text);
    }
    eventually("all posts are delivered", || fixture.home(&bob).len() == expected.len());
    let (mut seen, mut next) = (Vec::new(), String::new());
    for page_number in 0.. {
        let page = fixture.get(&bob, &format!("/home?limit=7{next}"));
        seen.extend(texts(&page));
        // Force a re-ranking between pages.
        fixture.post(&ada, &format!("late {page_number}"));
        fixture.put(&bob, &format!("/users/{}/follow", ada.id));
        match page["next"].as_str() {
            Some(after) => next = format!("&after={after}"),
            None => break,
        }
        assert!(page_number < 20, "pagination must end");
    }
    seen.sort();
    expected.sort();
    // A late post may still appear if it was created in the same second as the first page.
    let late_posts = seen.iter().filter(|text| text.starts_with("late")).count();
    seen.retain(|text| !text.starts_with("late"));
    assert_eq!(seen, expected);
    assert!(late_posts <= 7, "{late_posts}");

    // An author's own posts, many with the same timestamp.
    let shared = fixture.post(&ada, "shared");
    fixture.put(&eve, &format!("/posts/{shared}/share"));
    let eve_posts = |query: &str| fixture.get(&bob, &format!("/users/eve/posts?{query}"));
    let mut page = eve_posts("limit=4");
    let mut seen = texts(&page);
    for _ in 0..3 {
        page = eve_posts(&format!("limit=4&after={}", page["next"].as_str().unwrap()));
        seen.extend(texts(&page));
    }
    assert_eq!((seen.len(), &page["next"]), (15 + 1, &Value::Null));
    assert_eq!(seen, texts(&eve_posts("limit=100")));
}

#[test]
fn delete_hide_block_and_edit_take_effect_at_once() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob, eve] = fixture.create_users(["ada", "bob", "eve"]);
    fixture.follow(&bob, &ada);
    fixture.follow(&bob, &eve);
    let [first, second, third] = ["one", "two", "three"].map(|text| fixture.post(&ada, text));
    let eve_post = fixture.post(&eve, "from eve");
    eventually("all posts are delivered", || fixture.home(&bob).len() == 4);

    fixture.delete(&ada, &format!("/posts/{first}"));
    fixture.request_ok(&ada, "PATCH", &format!("/posts/{second}"), &json!({"text": "two, mended"}));
    fixture.put(&bob, &format!("/posts/{third}/hide"));
    let mut home = fixture.home(&bob);
    home.sort();
    assert_eq!(home, ["from eve", "two, mended"]);
    assert_eq!(fixture.request(Some(&bob), "GET", &format!("/posts/{first}"), &Value::Null).status, 404);

    // A block also hides posts shared by a followed user.
    fixture.put(&ada, &format!("/posts/{eve_post}/share"));
    fixture.put(&eve, &format!("/users/{}/block", bob.id));
    assert_eq!(fixture.home(&bob), ["two, mended"]);
    for gone in [&first, &third, &eve_post] {
        let explanation = fixture.request(Some(&bob), "GET", &format!("/posts/{gone}/why"), &Value::Null);
        assert_eq!((explanation.status, &*explanation.error_code()), (404, "no_post"), "{gone}");
    }
    let explanation = fixture.get(&bob, &format!("/posts/{second}/why"));
    assert_eq!(explanation["words"][0], "You follow its author.", "{explanation}");
    let refollow = fixture.request(Some(&bob), "PUT", &format!("/users/{}/follow", eve.id), &Value::Null);
    assert_eq!((refollow.status, &*refollow.error_code()), (403, "blocked"));
    // It also hides their comments from each other under a third user's post.
    let path = format!("/posts/{second}/comments");
    fixture.request_ok(&eve, "POST", &path, &json!({"text": "eve was here"}));
    assert!(texts(&fixture.get(&bob, &path)).is_empty());
    assert_eq!(texts(&fixture.get(&ada, &path)), ["eve was here"]);
    // With mutual blocks, lifting one leaves the other in force.
    fixture.put(&bob, &format!("/users/{}/block", eve.id));
    fixture.delete(&eve, &format!("/users/{}/block", bob.id));
    let follow_bob = format!("/users/{}/follow", bob.id);
    assert_eq!(fixture.request(Some(&eve), "PUT", &follow_bob, &Value::Null).status, 403);
    fixture.delete(&bob, &format!("/users/{}/block", eve.id));
    fixture.follow(&bob, &eve);
    assert_eq!(fixture.home(&bob).len(), 2);
}

#[test]
fn cached_post_shows_current_state_and_readers_reaction() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob, eve] = fixture.create_users(["ada", "bob", "eve"]);
    [&bob, &eve].into_iter().for_each(|reader| fixture.follow(reader, &ada));
    let post = fixture.post(&ada, "hello");
    for reader in [&bob, &eve] {
        eventually("the post is delivered", || fixture.home(reader) == ["hello"]);
    }

    fixture.request_ok(&ada, "PATCH", "/users/me", &json!({"name": "Countess"}));
    fixture.request_ok(&bob, "PUT", &format!("/posts/{post}/reaction"), &json!({"reaction": "love"}));
    fixture.request_ok(&eve, "POST", &format!("/posts/{post}/comments"), &json!({"text": "hi"}));
    for (reader, reaction) in [(&bob, json!("love")), (&eve, Value::Null), (&bob, json!("love"))] {
        let item = fixture.get(reader, "/home")["items"][0].take();
        assert_eq!((&item["author"]["name"], &item["your_reaction"]), (&json!("Countess"), &reaction));
        assert_eq!([&item["reactions"], &item["comments"], &item["shares"]], [1, 1, 0]);
    }
}

#[test]
fn each_interaction_notifies_the_author_once() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    let mut events = fixture.events(&ada, "none");

    let post = fixture.post(&ada, "hello");
    fixture.follow(&bob, &ada);
    let key = ["Idempotency-Key: once"];
    let react = json!({"reaction": "love"});
    for _ in 0..3 {
        let response =
            fixture.request_with(Some(&bob), "PUT", &format!("/posts/{post}/reaction"), &react, &key);
        assert_eq!(response.status, 204, "{}", response.text());
    }
    let comment =
        fixture.request_ok(&bob, "POST", &format!("/posts/{post}/comments"), &json!({"text": "hi"}));
    let list_notifications = || fixture.get(&ada, "/notices");
    eventually("all three notifications are stored", || {
        list_notifications()["items"].as_array().unwrap().len() == 3
    });
    let notifications = list_notifications();
    let mut kinds: Vec<&str> =
        notifications["items"].as_array().unwrap().iter().map(|n| n["kind"].as_str().unwrap()).collect();
    kinds.sort_unstable();
    assert_eq!(kinds, ["commented", "followed", "reacted"], "{notifications}");
    assert_eq!(notifications["items"][0]["from"]["handle"], "bob");
    let mut received = String::new();
    while received.matches("event: notice").count() < 3 {
        assert_ne!(events.read_line(&mut received).unwrap(), 0, "{received}");
    }

    let item = fixture.get(&bob, &format!("/posts/{post}"));
    assert_eq!([&item["reactions"], &item["comments"]], [1, 1]);
    assert_eq!(item["your_reaction"], "love");
    let comments = fixture.get(&ada, &format!("/posts/{post}/comments"));
    assert_eq!((texts(&comments), &comments["items"][0]["id"]), (vec!["hi".to_owned()], &comment["id"]));
    let comment = comment["id"].as_str().unwrap();
    fixture.delete(&ada, &format!("/posts/{post}/comments/{comment}"));
    assert!(texts(&fixture.get(&ada, &format!("/posts/{post}/comments"))).is_empty());
    let profile = fixture.get(&bob, "/users/ada");
    assert_eq!((&profile["followers"], &profile["you"]["follow"]), (&json!(1), &json!(true)));
    drop(events);
    assert!(fixture.up.log().lines().all(|line| !line.contains("panic")));
}

const SIGN_UP_KEY: &str = "Idempotency-Key: 0123456789abcdefghijkl";

#[test]
fn idempotency_key_deduplicates_repeated_requests() {
    let fixture = FeedFixture::start(&[]);
    let sign_up = json!({"handle": "ada", "name": "Ada"});
    let created = fixture.request_with(None, "POST", "/users", &sign_up, &[SIGN_UP_KEY]);
    let replayed = fixture.request_with(None, "POST", "/users", &sign_up, &[SIGN_UP_KEY]);
    assert_eq!((created.status, replayed.status), (201, 201));
    assert_eq!(replayed.header("idempotent-replayed"), Some("true"));
    assert_eq!(created.json()["user"], replayed.json()["user"]);
    assert_eq!(fixture.request(None, "POST", "/users", &sign_up).status, 409);
    let guessed = fixture.request_with(None, "POST", "/users", &sign_up, &["Idempotency-Key: ada"]);
    assert_eq!(guessed.status, 400, "a guessable key would expose ada's token");
    let ada = User { id: String::new(), token: replayed.json()["token"].as_str().unwrap().to_owned() };
    let hello = json!({"text": "hello"});
    let post =
        |body: &Value| fixture.request_with(Some(&ada), "POST", "/posts", body, &["Idempotency-Key: p"]);
    assert_eq!(post(&hello).json()["id"], post(&hello).json()["id"]);
    assert_eq!(post(&json!({"text": "another"})).status, 422);
    let bob = fixture.create_user("bob");
    let follow = format!("/users/{}/follow", bob.id);
    let followed = fixture.request_with(Some(&ada), "PUT", &follow, &Value::Null, &["Idempotency-Key: p"]);
    assert_eq!(followed.status, 204);
    eventually("keys are scoped per request kind, so bob is notified", || {
        !fixture.get(&bob, "/notices")["items"].as_array().unwrap().is_empty()
    });
    assert_eq!(fixture.home(&ada), ["hello"]);
}

#[test]
fn invalid_requests_get_error_codes_and_change_nothing() {
    let fixture = FeedFixture::start(&["--set", "feed.follow_rate={rate=\"1/m\",burst=3}"]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    let post = fixture.post(&ada, "the only one");
    let other = if bob.token.ends_with('x') { 'y' } else { 'x' };
    let forged = User { token: format!("{}{other}", &bob.token[..bob.token.len() - 1]), ..bob.clone() };
    let (long, text) = ("x".repeat(5_001), "/posts");
    let own = format!("/posts/{post}");
    for (user, method, path, body, status, code) in [
        (None, "GET", "/home", Value::Null, 401, "token_required"),
        (Some(&forged), "GET", "/home", Value::Null, 401, "token_required"),
        (Some(&forged), "POST", text, json!({"text": "x"}), 401, "token_required"),
        (Some(&bob), "GET", "/home?after=nonsense", Value::Null, 400, "bad_query"),
        (Some(&bob), "GET", "/home?limit=0", Value::Null, 400, "bad_query"),
        (Some(&bob), "GET", "/home?limit=101", Value::Null, 400, "bad_query"),
        (Some(&bob), "GET", "/home?ordre=latest", Value::Null, 400, "bad_query"),
        (Some(&bob), "POST", text, json!({"text": long}), 400, "invalid"),
        (Some(&bob), "POST", text, json!({"text": "  "}), 400, "invalid"),
        (Some(&bob), "POST", text, json!({"text": "x", "url": "javascript:alert(1)"}), 400, "invalid"),
        (Some(&bob), "POST", text, json!({"txt": "x"}), 400, "bad_body"),
        (Some(&bob), "POST", text, json!({"text": "x".repeat(270_000)}), 413, "body_too_large"),
        (Some(&bob), "PATCH", &own, json!({"text": "mine now"}), 403, "not_yours"),
        (Some(&bob), "DELETE", &own, Value::Null, 403, "not_yours"),
        (Some(&bob), "GET", "/posts/0", Value::Null, 400, "bad_id"),
        (Some(&bob), "GET", "/posts/77", Value::Null, 404, "no_post"),
        (Some(&bob), "PUT", "/users/me/follow", Value::Null, 400, "invalid"),
        (Some(&bob), "PUT", "/users/nobody_here/follow", Value::Null, 404, "no_user"),
        (Some(&bob), "PUT", "/posts/77/reaction", json!({"reaction": "like"}), 404, "no_post"),
        (Some(&bob), "PUT", "/posts/77/reaction", json!({"reaction": "meh"}), 400, "bad_body"),
        (None, "POST", "/users", json!({"handle": "Ada!", "name": "x"}), 400, "invalid"),
        (None, "POST", "/users", json!({"handle": "ada", "name": "x"}), 409, "handle_taken"),
        (None, "GET", "/nothing", Value::Null, 404, "not_found"),
    ] {
        let response = fixture.request(user, method, path, &body);
        assert_eq!((response.status, &*response.error_code()), (status, code), "{method} {path} {body}");
    }
    // A burst of follows is rate limited.
    let follow = format!("/users/{}/follow", bob.id);
    let statuses = [(); 6].map(|()| fixture.request(Some(&ada), "PUT", &follow, &Value::Null).status);
    assert_eq!(statuses, [204, 204, 204, 429, 429, 429]);
    let profile = fixture.get(&bob, "/users/ada");
    assert_eq!((&profile["posts"], &profile["followers"]), (&json!(1), &json!(0)), "{profile}");
}

#[test]
fn reads_survive_graph_outage_and_writes_recover() {
    let (_registry, mut graph, fixture) = FeedFixture::start_separately();
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    fixture.post(&ada, "hello");
    fixture.follow(&bob, &ada);
    assert_eq!(fixture.home(&bob), ["hello"]);

    graph.process.kill().unwrap();
    let page = fixture.get(&bob, "/home");
    assert_eq!(texts(&page), ["hello"], "the last page served");
    assert_eq!(page["stale"], true);
    assert!(page["notice"].is_string());
    let rejected = fixture.request(Some(&ada), "POST", "/posts", &json!({"text": "lost?"}));
    assert!(rejected.status == 503 && rejected.header("retry-after").is_some(), "{}", rejected.text());

    let _graph = fixture.site.start(&["graph"]);
    eventually("posting works again", || {
        fixture.request(Some(&ada), "POST", "/posts", &json!({"text": "back"})).status == 201
    });
    eventually("the post is delivered to bob", || fixture.home(&bob).contains(&"back".to_owned()));
}

#[test]
fn unresponsive_ranker_opens_breaker_and_feeds_are_chronological() {
    let site = Site::temporary();
    let _graph = site.up(&["graph"]);
    // This ranker accepts connections and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let (graph, resp, ranker) = (site.graph, site.graph_resp, silent.local_addr().unwrap());
    let discovery = format!(
        "discovery.static={{graph=[\"{graph}\"],graph-resp=[\"{resp}\"],feed-ranker=[\"{ranker}\"]}}"
    );
    let mut up = site.up(&["feed", "--set", "feed.shed.steps=[{}]", "--set", &discovery]);
    up.wait_ready(&[site.graph, site.feed]);
    let fixture = FeedFixture { site, up };
    // Building each new reader's feed calls the ranker.
    let ada = fixture.create_user("ada");
    fixture.post(&ada, "hello");
    let readers: Vec<User> = (0..8).map(|n| fixture.create_user(&format!("reader_{n}"))).collect();
    for reader in &readers {
        fixture.follow(reader, &ada);
        let page = fixture.get(reader, "/home");
        assert_eq!((texts(&page), &page["order"]), (vec!["hello".to_owned()], &json!("latest")));
    }
    eventually("the open ranker breaker activates level 1", || {
        fixture.get(&ada, "/home")["level"] == json!(1)
    });
    let is_opened = |line: &str| line.contains("ranker circuit breaker") && line.contains("Timeout");
    assert!(fixture.up.log().lines().any(is_opened), "{}", fixture.up.log());
}

#[test]
fn cache_is_invalidated_after_graph_restart() {
    let (_registry, mut graph, fixture) = FeedFixture::start_separately();
    let [ada, eve] = fixture.create_users(["ada", "eve"]);
    fixture.follow(&ada, &eve);
    let post = fixture.post(&eve, "hello");
    eventually("the post is delivered", || fixture.home(&ada) == ["hello"]);

    graph.process.kill().unwrap();
    let _graph = fixture.site.up(&["graph"]);
    let edit = json!({"text": "hello again"});
    eventually("the graph is back", || {
        fixture.request(Some(&eve), "PATCH", &format!("/posts/{post}"), &edit).status == 200
    });
    assert_eq!(fixture.home(&ada), ["hello again"]);
    fixture.put(&eve, &format!("/users/{}/block", ada.id));
    assert!(fixture.home(&ada).is_empty());
}

#[test]
fn long_graph_outage_makes_feed_read_only_with_notice() {
    let (_registry, mut graph, fixture) = FeedFixture::start_separately();
    let ada = fixture.create_user("ada");
    fixture.post(&ada, "hello");
    assert_eq!(fixture.home(&ada), ["hello"]);
    // A paused graph is worse than a dead one: connections stay open and readers wait.
    graph.process.pause().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(fixture.home(&ada), ["hello"]));
        eventually("the waiting request is counted", || metric(&fixture, "request_queue_depth") == 1);
    });
    assert_eq!(metric(&fixture, "request_queue_depth"), 0);
    let mut page = Value::Null;
    eventually("level 3 is active", || {
        page = fixture.get(&ada, "/home");
        page["level"] == json!(3)
    });
    assert_eq!(texts(&page), ["hello"]);
    assert!(page["notice"].is_string(), "{page}");
    let rejected = fixture.request(Some(&ada), "POST", "/posts", &json!({"text": "x"}));
    assert_eq!((rejected.status, &*rejected.error_code()), (503, "read_only"));
}

#[test]
fn event_replay_skips_full_batch_from_blocked_user() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob, eve] = fixture.create_users(["ada", "bob", "eve"]);
    let comments = format!("/posts/{}/comments", fixture.post(&ada, "hello"));
    // Fill one read batch.
    for _ in 0..50 {
        fixture.request_ok(&eve, "POST", &comments, &json!({"text": "me again"}));
    }
    fixture.follow(&bob, &ada);
    eventually("all notifications are stored", || {
        fixture.get(&ada, "/notices?limit=100")["items"][50].is_object()
    });
    fixture.put(&ada, &format!("/users/{}/block", eve.id));
    let mut lines = fixture.events(&ada, "0-0").lines().map(Result::unwrap);
    // A lone colon is the keep-alive of an idle stream.
    let first = lines.find(|line| line == ":" || line.contains("handle")).unwrap();
    assert!(first.contains("bob"), "{first}");
}

/// Creates a user stored, with their posts, on `shard` of the graph's two shards.
fn create_user_on_shard(fixture: &FeedFixture, shard: u32, handle: &str) -> User {
    let is_on_shard = |user: &User| {
        let id: seawall_graph::id::Id = user.id.parse().unwrap();
        Shards::new(Spread::Ranges, 2).shard_of(id.hk()) == shard
    };
    (0..64).map(|n| fixture.create_user(&format!("{handle}_{n}"))).find(is_on_shard).unwrap()
}

#[test]
fn failed_graph_shard_is_reported_unavailable_not_deleted() {
    let two_shards = ["--set", "graph.shards=2", "--set", "graph.store_breaker.open.for=1s"];
    let mut fixture = FeedFixture::start(&two_shards);
    let [ada, bob, ann] = ["ada", "bob", "ann"].map(|handle| create_user_on_shard(&fixture, 0, handle));
    let [eve, joe] = ["eve", "joe"].map(|handle| create_user_on_shard(&fixture, 1, handle));
    let [_, known, unknown] =
        [(&ada, "from ada"), (&eve, "from eve"), (&joe, "from joe")].map(|(author, text)| {
            fixture.follow(&bob, author);
            fixture.post(author, text)
        });
    fixture.follow(&ann, &joe);
    fixture.up.process.terminate().unwrap();
    fixture.up.wait_exit();

    // Cache the ids of eve's posts from the second shard in the graph, but not the posts themselves.
    let mut fixture = FeedFixture::start_in(fixture.site.clone(), &two_shards);
    for (id, list) in [(&eve.id, "authored"), (&eve.id, "shares"), (&known, "authored_by")] {
        let path = format!("/v1/assocs/{id}/{list}");
        assert_eq!(http_get(fixture.site.graph, &path).status, 200);
    }
    eventually("the graph is discovered", || fixture.home(&ada) == ["from ada"]);
    let damage =
        Corruption::inject(&fixture.site.dir.join("data/graph-1.db"), &mut fixture.up.process).unwrap();
    assert_eq!(fixture.home(&bob), ["from ada"]);
    let empty = fixture.get(&ann, "/home");
    assert!(texts(&empty).is_empty(), "{empty}");
    assert_contains(empty["notice"].as_str().unwrap(), &["cannot reach our servers"]);
    for path in [
        format!("/posts/{known}"),
        format!("/posts/{known}/why"),
        format!("/posts/{unknown}/why"),
        format!("/users/{}/posts", eve.id),
    ] {
        let response = fixture.request(Some(&bob), "GET", &path, &Value::Null);
        assert_eq!((response.status, &*response.error_code()), (503, "unavailable"), "{path}");
    }
    eventually("level 3 is active", || fixture.get(&bob, "/home")["level"] == 3);

    damage.restore(&mut fixture.up.process).unwrap();
    eventually("the shard is readable again", || fixture.home(&bob).contains(&"from eve".to_owned()));
    eventually("nothing is lost", || {
        fixture.request(None, "GET", &format!("/posts/{unknown}"), &Value::Null).status == 200
    });
}

#[test]
fn new_token_keeps_or_revokes_earlier_tokens() {
    let fixture = FeedFixture::start(&[]);
    let [first, bob] = fixture.create_users(["ada", "bob"]);
    let issue_token = |alone: bool| {
        let created = fixture.request_ok(&first, "POST", "/users/me/token", &json!({"alone": alone}));
        User { token: created["token"].as_str().unwrap().to_owned(), ..first.clone() }
    };
    let status = |user: &User| fixture.request(Some(user), "GET", "/home", &Value::Null).status;
    let second = issue_token(false);
    assert_eq!([&first, &second].map(status), [200, 200]);
    let third = issue_token(true);
    assert_eq!([&first, &second, &third, &bob].map(status), [401, 401, 200, 200]);
}
