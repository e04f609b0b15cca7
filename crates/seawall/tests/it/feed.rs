//! The feed as its users meet it: real processes, a real graph behind it.

use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use seawall_drill::fault::damage::Damage;
use seawall_policy::placement::spread::{Shards, Spread};
use seawall_testkit::http::Response;
use seawall_testkit::http::blocking::Connection;
use serde_json::{Value, json};

use crate::feed_reach::metric;
use crate::fleet::{Site, Up, eventually, request};

/// A registry, a graph and a feed.
pub(crate) struct Town {
    pub(crate) site: Site,
    pub(crate) up: Up,
}

/// Somebody with a token.
#[derive(Clone)]
pub(crate) struct Person {
    pub(crate) id: String,
    token: String,
}

impl Town {
    pub(crate) fn start(folder: &Path, args: &[&str]) -> Town {
        let site = Site::new(folder);
        let all = [&["registry", "graph", "feed", "--set", "feed.shed.steps=[{}]"], args].concat();
        let mut up = site.up(&all);
        up.ready(&[site.registry, site.graph, site.feed]);
        Town { site, up }
    }

    pub(crate) fn ask(&self, who: Option<&Person>, method: &str, path: &str, body: &Value) -> Response {
        self.ask_with(who, method, path, body, &[])
    }

    pub(crate) fn ask_with(
        &self,
        who: Option<&Person>,
        method: &str,
        path: &str,
        body: &Value,
        more: &[&str],
    ) -> Response {
        let token = who.map(|who| format!("Authorization: Bearer {}", who.token));
        let headers: Vec<&str> = token.iter().map(String::as_str).chain(more.iter().copied()).collect();
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let path = format!("/api/v1{path}");
        request(self.site.feed, method, &path, "localhost", &headers, body.as_bytes())
    }

    pub(crate) fn does(&self, who: &Person, method: &str, path: &str, body: &Value) -> Value {
        let answer = self.ask(Some(who), method, path, body);
        assert!((200..300).contains(&answer.status), "{method} {path}: {} {}", answer.status, answer.text());
        answer.json()
    }

    pub(crate) fn person(&self, handle: &str) -> Person {
        let made = self.ask(None, "POST", "/users", &json!({"handle": handle, "name": handle}));
        assert_eq!(made.status, 201, "{}", made.text());
        let made = made.json();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        Person { id: text(&made["user"]["id"]), token: text(&made["token"]) }
    }

    pub(crate) fn post(&self, who: &Person, text: &str) -> String {
        self.does(who, "POST", "/posts", &json!({"text": text}))["id"].as_str().unwrap().to_owned()
    }

    pub(crate) fn follow(&self, who: &Person, other: &Person) {
        self.does(who, "PUT", &format!("/users/{}/follow", other.id), &Value::Null);
    }

    /// Somebody's events, after the one with this id if it is one.
    fn events(&self, who: &Person, last: &str) -> BufReader<TcpStream> {
        let mut events = Connection::open(self.site.feed).unwrap();
        let headers = format!("Authorization: Bearer {}\r\nLast-Event-ID: {last}\r\n", who.token);
        events.send("GET", "/api/v1/events", &headers, b"").unwrap();
        events.stream
    }

    /// What stands in somebody's feed, in its order.
    pub(crate) fn home(&self, who: &Person) -> Vec<String> {
        texts(&self.does(who, "GET", "/home?limit=100", &Value::Null))
    }
}

pub(crate) fn texts(page: &Value) -> Vec<String> {
    page["items"].as_array().unwrap().iter().map(|item| item["text"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn what_somebody_posts_reaches_those_who_follow_them() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| town.person(handle));
    let empty = town.does(&bob, "GET", "/home", &Value::Null);
    assert!(texts(&empty).is_empty() && empty["notice"].is_string(), "{empty}");

    town.post(&ada, "before anybody follows");
    town.follow(&bob, &ada);
    assert_eq!(town.home(&bob), ["before anybody follows"], "at once");
    town.post(&ada, "after");
    assert!(town.home(&ada).contains(&"after".to_owned()), "one's own stand there at once");
    eventually("the post is brought to bob's feed", || town.home(&bob).contains(&"after".to_owned()));
    assert!(town.home(&eve).is_empty());

    let shared = town.post(&eve, "from eve");
    town.does(&ada, "PUT", &format!("/posts/{shared}/share"), &Value::Null);
    eventually("what ada shares is brought to bob", || town.home(&bob).contains(&"from eve".to_owned()));
    // Time is kept in seconds.
    std::thread::sleep(Duration::from_millis(1_100));
    town.post(&ada, "a moment later");
    eventually("it is brought to bob", || town.home(&bob).len() == 4);
    let page = town.does(&bob, "GET", "/home?order=latest", &Value::Null);
    assert_eq!(texts(&page)[0], "a moment later");
    let item = page["items"].as_array().unwrap().iter().find(|item| item["text"] == "from eve").unwrap();
    assert_eq!((&item["shared_by"]["handle"], &item["author"]["handle"]), (&json!("ada"), &json!("eve")));

    let why = town.does(&bob, "GET", &format!("/posts/{shared}/why"), &Value::Null);
    assert_eq!(why["words"][0], "Somebody you follow shared it.", "{why}");
    assert!(!why["points"].as_array().unwrap().is_empty(), "a ranker was asked: {why}");
    town.does(&bob, "DELETE", &format!("/users/{}/follow", ada.id), &Value::Null);
    assert!(town.home(&bob).is_empty());
}

#[test]
fn pages_bring_each_post_once_whatever_comes_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| town.person(handle));
    town.follow(&bob, &ada);
    town.follow(&bob, &eve);
    let mut expected: Vec<String> = (0..45).map(|n| format!("post {n}")).collect();
    for (n, text) in expected.iter().enumerate() {
        town.post(if n % 3 == 0 { &eve } else { &ada }, text);
    }
    eventually("all are there", || town.home(&bob).len() == expected.len());
    let (mut seen, mut next) = (Vec::new(), String::new());
    for turn in 0.. {
        let page = town.does(&bob, "GET", &format!("/home?limit=7{next}"), &Value::Null);
        seen.extend(texts(&page));
        // Ranked anew between any two pages.
        town.post(&ada, &format!("late {turn}"));
        town.does(&bob, "PUT", &format!("/users/{}/follow", ada.id), &Value::Null);
        match page["next"].as_str() {
            Some(after) => next = format!("&after={after}"),
            None => break,
        }
        assert!(turn < 20, "it ends");
    }
    seen.sort();
    expected.sort();
    // Within the second in which the first page was made, a late one may still be of this visit.
    let late = seen.iter().filter(|text| text.starts_with("late")).count();
    seen.retain(|text| !text.starts_with("late"));
    assert_eq!(seen, expected);
    assert!(late <= 7, "{late}");

    // An author's own, many of them of one second.
    let shared = town.post(&ada, "shared");
    town.does(&eve, "PUT", &format!("/posts/{shared}/share"), &Value::Null);
    let of_eve = |query: &str| town.does(&bob, "GET", &format!("/users/eve/posts?{query}"), &Value::Null);
    let mut page = of_eve("limit=4");
    let mut seen = texts(&page);
    for _ in 0..3 {
        page = of_eve(&format!("limit=4&after={}", page["next"].as_str().unwrap()));
        seen.extend(texts(&page));
    }
    assert_eq!((seen.len(), &page["next"]), (15 + 1, &Value::Null));
    assert_eq!(seen, texts(&of_eve("limit=100")));
}

#[test]
fn what_is_deleted_hidden_or_blocked_is_gone_at_once_and_what_is_edited_is_shown_so() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| town.person(handle));
    town.follow(&bob, &ada);
    town.follow(&bob, &eve);
    let [first, second, third] = ["one", "two", "three"].map(|text| town.post(&ada, text));
    let of_eve = town.post(&eve, "from eve");
    eventually("all are there", || town.home(&bob).len() == 4);

    town.does(&ada, "DELETE", &format!("/posts/{first}"), &Value::Null);
    town.does(&ada, "PATCH", &format!("/posts/{second}"), &json!({"text": "two, mended"}));
    town.does(&bob, "PUT", &format!("/posts/{third}/hide"), &Value::Null);
    let mut home = town.home(&bob);
    home.sort();
    assert_eq!(home, ["from eve", "two, mended"]);
    assert_eq!(town.ask(Some(&bob), "GET", &format!("/posts/{first}"), &Value::Null).status, 404);

    // Through a friend, too.
    town.does(&ada, "PUT", &format!("/posts/{of_eve}/share"), &Value::Null);
    town.does(&eve, "PUT", &format!("/users/{}/block", bob.id), &Value::Null);
    assert_eq!(town.home(&bob), ["two, mended"]);
    for gone in [&first, &third, &of_eve] {
        let why = town.ask(Some(&bob), "GET", &format!("/posts/{gone}/why"), &Value::Null);
        assert_eq!(
            (why.status, &why.json()["error"]["code"]),
            (404, &json!("no_post")),
            "it is not in the feed"
        );
    }
    let why = town.does(&bob, "GET", &format!("/posts/{second}/why"), &Value::Null);
    assert_eq!(why["words"][0], "You follow its author.", "{why}");
    let again = town.ask(Some(&bob), "PUT", &format!("/users/{}/follow", eve.id), &Value::Null);
    assert_eq!((again.status, &again.json()["error"]["code"]), (403, &json!("blocked")));
    // Nor do they read each other under somebody else's post.
    let path = format!("/posts/{second}/comments");
    town.does(&eve, "POST", &path, &json!({"text": "eve was here"}));
    assert!(texts(&town.does(&bob, "GET", &path, &Value::Null)).is_empty());
    assert_eq!(texts(&town.does(&ada, "GET", &path, &Value::Null)), ["eve was here"]);
    // Both block; the one who lifts their own does not lift the other's.
    town.does(&bob, "PUT", &format!("/users/{}/block", eve.id), &Value::Null);
    town.does(&eve, "DELETE", &format!("/users/{}/block", bob.id), &Value::Null);
    assert_eq!(town.ask(Some(&eve), "PUT", &format!("/users/{}/follow", bob.id), &Value::Null).status, 403);
    town.does(&bob, "DELETE", &format!("/users/{}/block", eve.id), &Value::Null);
    town.follow(&bob, &eve);
    assert_eq!(town.home(&bob).len(), 2);
}

#[test]
fn a_post_that_was_shown_before_is_shown_as_it_is_now_and_to_each_with_their_own_reaction() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| town.person(handle));
    [&bob, &eve].into_iter().for_each(|reader| town.follow(reader, &ada));
    let post = town.post(&ada, "hello");
    [&bob, &eve].into_iter().for_each(|who| eventually("it is there", || town.home(who) == ["hello"]));

    town.does(&ada, "PATCH", "/users/me", &json!({"name": "Countess"}));
    town.does(&bob, "PUT", &format!("/posts/{post}/reaction"), &json!({"reaction": "love"}));
    town.does(&eve, "POST", &format!("/posts/{post}/comments"), &json!({"text": "hi"}));
    for (reader, reaction) in [(&bob, json!("love")), (&eve, Value::Null), (&bob, json!("love"))] {
        let item = town.does(reader, "GET", "/home", &Value::Null)["items"][0].take();
        assert_eq!((&item["author"]["name"], &item["your_reaction"]), (&json!("Countess"), &reaction));
        assert_eq!(
            (&item["reactions"], &item["comments"], &item["shares"]),
            (&json!(1), &json!(1), &json!(0))
        );
    }
}

#[test]
fn people_are_told_once_what_others_do_with_their_posts() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [ada, bob] = ["ada", "bob"].map(|handle| town.person(handle));
    let mut events = town.events(&ada, "none");

    let post = town.post(&ada, "hello");
    town.follow(&bob, &ada);
    let key = ["Idempotency-Key: once"];
    let react = json!({"reaction": "love"});
    for _ in 0..3 {
        let done = town.ask_with(Some(&bob), "PUT", &format!("/posts/{post}/reaction"), &react, &key);
        assert_eq!(done.status, 204, "{}", done.text());
    }
    let comment = town.does(&bob, "POST", &format!("/posts/{post}/comments"), &json!({"text": "hi"}));
    let told = || town.does(&ada, "GET", "/notices", &Value::Null);
    eventually("all three are told", || told()["items"].as_array().unwrap().len() == 3);
    let told = told();
    let mut kinds: Vec<&str> =
        told["items"].as_array().unwrap().iter().map(|n| n["kind"].as_str().unwrap()).collect();
    kinds.sort_unstable();
    assert_eq!(kinds, ["commented", "followed", "reacted"], "{told}");
    assert_eq!(told["items"][0]["from"]["handle"], "bob");
    let mut heard = String::new();
    while heard.matches("event: notice").count() < 3 {
        assert_ne!(events.read_line(&mut heard).unwrap(), 0, "{heard}");
    }

    let item = town.does(&bob, "GET", &format!("/posts/{post}"), &Value::Null);
    assert_eq!(
        (&item["reactions"], &item["comments"], &item["your_reaction"]),
        (&json!(1), &json!(1), &json!("love"))
    );
    let comments = town.does(&ada, "GET", &format!("/posts/{post}/comments"), &Value::Null);
    assert_eq!((texts(&comments), &comments["items"][0]["id"]), (vec!["hi".to_owned()], &comment["id"]));
    let comment = comment["id"].as_str().unwrap();
    town.does(&ada, "DELETE", &format!("/posts/{post}/comments/{comment}"), &Value::Null);
    assert!(texts(&town.does(&ada, "GET", &format!("/posts/{post}/comments"), &Value::Null)).is_empty());
    let ada_seen = town.does(&bob, "GET", "/users/ada", &Value::Null);
    assert_eq!((&ada_seen["followers"], &ada_seen["you"]["follow"]), (&json!(1), &json!(true)));
    drop(events);
    assert!(town.up.log().lines().all(|line| !line.contains("panic")));
}

const SECRET: &str = "Idempotency-Key: 0123456789abcdefghijkl";

#[test]
fn the_same_request_sent_again_is_done_once() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let sign_up = json!({"handle": "ada", "name": "Ada"});
    let made = town.ask_with(None, "POST", "/users", &sign_up, &[SECRET]);
    let again = town.ask_with(None, "POST", "/users", &sign_up, &[SECRET]);
    assert_eq!((made.status, again.status, again.header("idempotent-replayed")), (201, 201, Some("true")));
    assert_eq!(made.json()["user"], again.json()["user"]);
    assert_eq!(town.ask(None, "POST", "/users", &sign_up).status, 409);
    let guessed = town.ask_with(None, "POST", "/users", &sign_up, &["Idempotency-Key: ada"]);
    assert_eq!(guessed.status, 400, "who guesses the key would be ada");
    let ada = Person { id: String::new(), token: again.json()["token"].as_str().unwrap().to_owned() };
    let hello = json!({"text": "hello"});
    let post = |body: &Value| town.ask_with(Some(&ada), "POST", "/posts", body, &["Idempotency-Key: p"]);
    assert_eq!(post(&hello).json()["id"], post(&hello).json()["id"]);
    assert_eq!(post(&json!({"text": "another"})).status, 422);
    let bob = town.person("bob");
    let follow = format!("/users/{}/follow", bob.id);
    assert_eq!(town.ask_with(Some(&ada), "PUT", &follow, &Value::Null, &["Idempotency-Key: p"]).status, 204);
    eventually("another kind of request has keys of its own, and bob is told", || {
        !town.does(&bob, "GET", "/notices", &Value::Null)["items"].as_array().unwrap().is_empty()
    });
    assert_eq!(town.home(&ada), ["hello"]);
}

#[test]
fn what_makes_no_sense_is_refused_by_name_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &["--set", "feed.follow_rate={rate=\"1/m\",burst=3}"]);
    let [ada, bob] = ["ada", "bob"].map(|handle| town.person(handle));
    let post = town.post(&ada, "the only one");
    let other = if bob.token.ends_with('x') { 'y' } else { 'x' };
    let forged = Person { token: format!("{}{other}", &bob.token[..bob.token.len() - 1]), ..bob.clone() };
    let (long, text) = ("x".repeat(5_001), "/posts");
    let own = format!("/posts/{post}");
    for (who, method, path, body, status, code) in [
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
        (Some(&bob), "POST", text, json!({"text": "x".repeat(70_000)}), 413, "body_too_large"),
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
        let answer = town.ask(who, method, path, &body);
        assert_eq!(
            (answer.status, &answer.json()["error"]["code"]),
            (status, &json!(code)),
            "{method} {path} {body}"
        );
    }
    // A storm of follows is over soon.
    let storm: Vec<u16> = (0..6)
        .map(|_| town.ask(Some(&ada), "PUT", &format!("/users/{}/follow", bob.id), &Value::Null).status)
        .collect();
    assert_eq!(storm, [204, 204, 204, 429, 429, 429]);
    let profile = town.does(&bob, "GET", "/users/ada", &Value::Null);
    assert_eq!((&profile["posts"], &profile["followers"]), (&json!(1), &json!(0)), "{profile}");
}

#[test]
fn reading_goes_on_when_the_graph_is_gone_and_everything_when_it_is_back() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    let registry = site.up(&["registry"]);
    let mut graph = site.up(&["graph"]);
    let mut up = site.up(&["feed", "--set", "feed.shed.steps=[{}]"]);
    up.ready(&[site.graph, site.feed]);
    let town = Town { site: site.clone(), up };
    let [ada, bob] = ["ada", "bob"].map(|handle| town.person(handle));
    town.post(&ada, "hello");
    town.follow(&bob, &ada);
    assert_eq!(town.home(&bob), ["hello"]);

    graph.process.kill().unwrap();
    let page = town.does(&bob, "GET", "/home", &Value::Null);
    assert_eq!(
        (texts(&page), &page["stale"]),
        (vec!["hello".to_owned()], &json!(true)),
        "what was shown last"
    );
    assert!(page["notice"].is_string());
    let refused = town.ask(Some(&ada), "POST", "/posts", &json!({"text": "lost?"}));
    assert!(refused.status == 503 && refused.header("retry-after").is_some(), "{}", refused.text());

    let mut graph = site.up(&["graph"]);
    graph.ready(&[site.graph]);
    eventually("posting works again", || {
        town.ask(Some(&ada), "POST", "/posts", &json!({"text": "back"})).status == 201
    });
    eventually("it is brought to bob", || town.home(&bob).contains(&"back".to_owned()));
    drop(registry);
}

/// A graph and a feed that no registry tells of each other, and a ranker that lets everybody in and never answers.
fn without_ranker(site: &Site, silent: &TcpListener) -> Vec<String> {
    let known = format!(
        "discovery.static={{graph=[\"{}\"],graph-resp=[\"{}\"],feed-ranker=[\"{}\"]}}",
        site.graph,
        site.graph_resp,
        silent.local_addr().unwrap()
    );
    ["feed", "--set", "feed.shed.steps=[{}]", "--set", &known].map(str::to_owned).into()
}

#[test]
fn without_a_ranker_feeds_are_in_the_order_of_time_and_it_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    let _graph = site.up(&["graph"]);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let args = without_ranker(&site, &silent);
    let mut up = site.up(&args.iter().map(String::as_str).collect::<Vec<_>>());
    up.ready(&[site.graph, site.feed]);
    let town = Town { site, up };
    // Each new reader's feed is made, and the ranker asked for it.
    let ada = town.person("ada");
    town.post(&ada, "hello");
    let readers: Vec<Person> = (0..8).map(|n| town.person(&format!("reader_{n}"))).collect();
    for reader in &readers {
        town.follow(reader, &ada);
        let page = town.does(reader, "GET", "/home", &Value::Null);
        assert_eq!((texts(&page), &page["order"]), (vec!["hello".to_owned()], &json!("latest")));
    }
    eventually("level 1 holds: its breaker is open", || {
        town.does(&ada, "GET", "/home", &Value::Null)["level"] == json!(1)
    });
    let is_opened = |line: &str| line.contains("the breaker of the ranker") && line.contains("Timeout");
    assert!(town.up.log().lines().any(is_opened), "{}", town.up.log());
}

#[test]
fn what_was_kept_before_the_graph_was_started_again_is_not_believed() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    let _registry = site.up(&["registry"]);
    let mut graph = site.up(&["graph"]);
    let mut up = site.up(&["feed", "--set", "feed.shed.steps=[{}]"]);
    up.ready(&[site.graph, site.feed]);
    let town = Town { site, up };
    let [ada, eve] = ["ada", "eve"].map(|handle| town.person(handle));
    town.follow(&ada, &eve);
    let post = town.post(&eve, "hello");
    eventually("it is there", || town.home(&ada) == ["hello"]);

    graph.process.kill().unwrap();
    let _graph = town.site.up(&["graph"]);
    let again = json!({"text": "hello again"});
    eventually("the graph is back", || {
        town.ask(Some(&eve), "PATCH", &format!("/posts/{post}"), &again).status == 200
    });
    assert_eq!(town.home(&ada), ["hello again"]);
    town.does(&eve, "PUT", &format!("/users/{}/block", ada.id), &Value::Null);
    assert!(town.home(&ada).is_empty());
}

#[test]
fn a_graph_that_stays_away_stops_writing_and_readers_are_told() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    let _registry = site.up(&["registry"]);
    let mut graph = site.up(&["graph"]);
    let mut up = site.up(&["feed", "--set", "feed.shed.steps=[{}]"]);
    up.ready(&[site.graph, site.feed]);
    let town = Town { site, up };
    let ada = town.person("ada");
    town.post(&ada, "hello");
    assert_eq!(town.home(&ada), ["hello"]);
    // Worse than one that is gone: every connection stays open, and readers wait.
    graph.process.pause().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(town.home(&ada), ["hello"]));
        eventually("who waits is counted", || metric(&town, "request_queue_depth") == 1);
    });
    assert_eq!(metric(&town, "request_queue_depth"), 0);
    let mut page = Value::Null;
    eventually("level 3 holds", || {
        page = town.does(&ada, "GET", "/home", &Value::Null);
        page["level"] == json!(3)
    });
    assert_eq!(texts(&page), ["hello"]);
    assert!(page["notice"].is_string(), "{page}");
    let refused = town.ask(Some(&ada), "POST", "/posts", &json!({"text": "x"}));
    assert_eq!((refused.status, &refused.json()["error"]["code"]), (503, &json!("read_only")));
}

#[test]
fn who_comes_back_is_told_what_lies_behind_many_notices_of_somebody_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| town.person(handle));
    let comments = format!("/posts/{}/comments", town.post(&ada, "hello"));
    // As many as are read at once.
    for _ in 0..50 {
        town.does(&eve, "POST", &comments, &json!({"text": "me again"}));
    }
    town.follow(&bob, &ada);
    eventually("all are kept", || {
        town.does(&ada, "GET", "/notices?limit=100", &Value::Null)["items"][50].is_object()
    });
    town.does(&ada, "PUT", &format!("/users/{}/block", eve.id), &Value::Null);
    let mut lines = town.events(&ada, "0-0").lines().map(Result::unwrap);
    // A colon alone is the sign of life of a stream that has nothing to say.
    let first = lines.find(|line| line == ":" || line.contains("handle")).unwrap();
    assert!(first.contains("bob"), "{first}");
}

/// Somebody who lives, with their posts, on this one of the graph's two databases.
fn person_on(town: &Town, shard: u32, handle: &str) -> Person {
    let is_there = |person: &Person| {
        let id: seawall_graph::id::Id = person.id.parse().unwrap();
        Shards::new(Spread::Ranges, 2).shard_of(id.hk()) == shard
    };
    (0..64).map(|n| town.person(&format!("{handle}_{n}"))).find(is_there).unwrap()
}

#[test]
fn a_database_of_the_graph_that_fails_costs_what_lives_there_and_none_of_it_is_called_gone() {
    let dir = tempfile::tempdir().unwrap();
    let two = ["--set", "graph.shards=2", "--set", "graph.store_breaker.open.for=1s"];
    let mut town = Town::start(dir.path(), &two);
    let [ada, bob, ann] = ["ada", "bob", "ann"].map(|handle| person_on(&town, 0, handle));
    let [eve, joe] = ["eve", "joe"].map(|handle| person_on(&town, 1, handle));
    let [_, known, unknown] =
        [(&ada, "from ada"), (&eve, "from eve"), (&joe, "from joe")].map(|(author, text)| {
            town.follow(&bob, author);
            town.post(author, text)
        });
    town.follow(&ann, &joe);
    town.up.process.terminate().unwrap();
    town.up.ended();

    // Of the second database the graph has in memory that eve has posted, and not what.
    let mut town = Town::start(dir.path(), &two);
    for (id, list) in [(&eve.id, "authored"), (&eve.id, "shares"), (&known, "authored_by")] {
        let path = format!("/v1/assocs/{id}/{list}");
        assert_eq!(request(town.site.graph, "GET", &path, "localhost", &[], b"").status, 200);
    }
    eventually("the graph is found", || town.home(&ada) == ["from ada"]);
    let damage = Damage::to(&dir.path().join("data/graph-1.db"), &mut town.up.process).unwrap();
    assert_eq!(town.home(&bob), ["from ada"]);
    let empty = town.does(&ann, "GET", "/home", &Value::Null);
    assert!(texts(&empty).is_empty() && empty["notice"].as_str().unwrap().contains("trouble"), "{empty}");
    for path in [
        format!("/posts/{known}"),
        format!("/posts/{known}/why"),
        format!("/posts/{unknown}/why"),
        format!("/users/{}/posts", eve.id),
    ] {
        let answer = town.ask(Some(&bob), "GET", &path, &Value::Null);
        assert_eq!((answer.status, &answer.json()["error"]["code"]), (503, &json!("unavailable")), "{path}");
    }
    eventually("level 3 holds", || town.does(&bob, "GET", "/home", &Value::Null)["level"] == 3);

    damage.mend(&mut town.up.process).unwrap();
    eventually("it is read again", || town.home(&bob).contains(&"from eve".to_owned()));
    eventually("nothing is lost", || {
        town.ask(None, "GET", &format!("/posts/{unknown}"), &Value::Null).status == 200
    });
}

#[test]
fn another_token_is_good_beside_the_earlier_ones_or_ends_them() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [first, bob] = ["ada", "bob"].map(|handle| town.person(handle));
    let another = |alone: bool| {
        let made = town.does(&first, "POST", "/users/me/token", &json!({"alone": alone}));
        Person { token: made["token"].as_str().unwrap().to_owned(), ..first.clone() }
    };
    let status = |who: &Person| town.ask(Some(who), "GET", "/home", &Value::Null).status;
    let second = another(false);
    assert_eq!([&first, &second].map(status), [200, 200]);
    let third = another(true);
    assert_eq!([&first, &second, &third, &bob].map(status), [401, 401, 200, 200]);
}
