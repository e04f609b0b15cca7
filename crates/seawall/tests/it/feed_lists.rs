//! Tests that home feeds and other lists lose no entry, and what users may type.

use std::io::{BufRead, Write, read_to_string};
use std::net::TcpStream;

use seawall_feed::graph::RequestKey;
use serde_json::{Value, json};

use crate::feed::{FeedFixture, User, texts};
use crate::feed_delivery::metric;
use crate::harness::{eventually, request};

const NO_SHEDDING: &str = "--set=graph.shed.steps=[{}]";

/// One field of every item of a list. `path` has a query.
fn read_all(
    fixture: &FeedFixture,
    reader: &User,
    path: &str,
    field: &str,
    between_pages: impl Fn(&[String]),
) -> Vec<String> {
    let mut all = Vec::new();
    let mut after = String::new();
    loop {
        let page = fixture.get(reader, &format!("{path}{after}"));
        all.extend(
            page["items"].as_array().unwrap().iter().map(|item| item[field].as_str().unwrap().to_owned()),
        );
        let Some(next) = page["next"].as_str() else { return all };
        after = format!("&after={next}");
        between_pages(&all);
    }
}

fn add_follow(fixture: &FeedFixture, follower: &User, followed: &User) {
    let edge = json!({"association": {"id1": follower.id, "type": "follows", "id2": followed.id, "time": 1}});
    let imported =
        request(fixture.site.graph, "POST", "/v1/import", "localhost", &[], format!("{edge}\n").as_bytes());
    assert_eq!(imported.json()["associations"], 1);
}

#[test]
fn burst_of_posts_leaves_no_gap_whether_pushed_or_pulled() {
    const POSTS: u64 = 105;
    let fixture = FeedFixture::start(&[NO_SHEDDING, "--set=feed.celebrity_followers=1"]);
    let [ada, star, bob, eve] = fixture.create_users(["ada", "star", "bob", "eve"]);
    for (follower, followed) in [(&bob, &ada), (&eve, &star), (&ada, &star)] {
        add_follow(&fixture, follower, followed);
    }

    for (author, reader) in [(&ada, &bob), (&star, &eve)] {
        assert!(fixture.home(reader).is_empty(), "the feed is now cached");
        (0..POSTS).for_each(|n| drop(fixture.post(author, &n.to_string())));
    }
    eventually("ada's posts are delivered", || metric(&fixture, "deliveries_total") >= POSTS);

    let expected: Vec<String> = (0..POSTS).rev().map(|n| n.to_string()).collect();
    for reader in [&bob, &eve] {
        assert_eq!(read_all(&fixture, reader, "/home?order=latest&limit=100", "text", |_| {}), expected);
    }
}

#[test]
fn new_celebritys_post_is_announced_and_shown() {
    let fixture = FeedFixture::start(&[NO_SHEDDING, "--set=feed.celebrity_followers=1"]);
    let [star, early, late, without_feed, other] =
        fixture.create_users(["star", "early", "late", "without_feed", "other"]);
    fixture.follow(&early, &star);
    assert!(fixture.home(&early).is_empty(), "cached while the author is no celebrity");
    fixture.follow(&late, &star);
    fixture.follow(&without_feed, &star);
    assert!(fixture.home(&late).is_empty() && fixture.home(&other).is_empty());

    let mut streams = [&late, &without_feed, &other].map(|user| fixture.events(user, "1-0"));
    for stream in &mut streams {
        wait_for_event(stream, "here");
    }
    fixture.post(&star, "news");

    for stream in &mut streams[..2] {
        wait_for_event(stream, "posts");
    }
    assert_eq!(fixture.home(&early), ["news"]);
    assert!(fixture.home(&other).is_empty());
}

fn wait_for_event(stream: &mut impl BufRead, name: &str) {
    // Keep-alive comments would prevent a timeout.
    let mut lines = stream.lines().take(20).map(Result::unwrap);
    assert!(lines.any(|line| line == format!("event: {name}")), "no event {name}");
}

#[test]
fn prolific_author_leaves_room_for_a_quiet_one() {
    let fixture = FeedFixture::start(&[NO_SHEDDING, "--set=feed.len=20"]);
    let [quiet, prolific, bob] = fixture.create_users(["quiet", "prolific", "bob"]);
    fixture.post(&quiet, "quiet");
    (0..25).for_each(|n| drop(fixture.post(&prolific, &n.to_string())));
    eventually("the fan-outs have finished", || metric(&fixture, "freshness_seconds_count") >= 26);
    fixture.follow(&bob, &quiet);
    fixture.follow(&bob, &prolific);

    let home = fixture.home(&bob);
    assert!(home.len() == 20 && home[..3].contains(&"quiet".to_owned()), "{home:?}");
}

#[test]
fn entries_of_one_time_are_listed_once_while_others_are_deleted_or_repeated() {
    let fixture = FeedFixture::start(&[NO_SHEDDING, "--set=graph.shards=2"]);
    let ada = fixture.create_user("ada");
    let followers: Vec<User> = (0..7).map(|n| fixture.create_user(&format!("user_{n}"))).collect();
    for follower in &followers {
        add_follow(&fixture, follower, &ada);
    }
    let expected = read_all(&fixture, &ada, "/users/ada/followers?limit=100", "id", |_| {});

    let listed = read_all(&fixture, &ada, "/users/ada/followers?limit=2", "id", |seen| {
        for follower in &followers {
            let method = if seen.contains(&follower.id) { "DELETE" } else { "PUT" };
            fixture.request_ok(follower, method, "/users/ada/follow", &Value::Null);
        }
    });
    assert_eq!((listed.len(), listed), (7, expected));
}

#[test]
fn search_lists_everyone_once_while_ranks_and_names_change() {
    let fixture = FeedFixture::start(&[NO_SHEDDING, "--set=feed.shards=2"]);
    let ada = fixture.create_user("ada");
    let users: Vec<User> = (0..7).map(|n| fixture.create_user(&format!("user_{n}"))).collect();
    eventually("all are indexed", || read_all(&fixture, &ada, "/people?q=us", "id", |_| {}).len() == 7);
    fixture.follow(&ada, &users[5]);

    let listed = read_all(&fixture, &ada, "/people?q=us&limit=2", "id", |seen| {
        for user in &users {
            let (method, name) = if seen.contains(&user.id) { ("DELETE", "Usz") } else { ("PUT", "Usa") };
            fixture.request_ok(&ada, method, &format!("/users/{}/follow", user.id), &Value::Null);
            fixture.request_ok(user, "PATCH", "/users/me", &json!({"name": name}));
        }
    });
    assert_eq!(listed[0], users[5].id);
    assert!(listed.len() == 7 && users.iter().all(|user| listed.contains(&user.id)), "{listed:?}");

    for query in ["q=us&after=x", "q=us&after=AAAA", "q=us&after=__________8", "after=AAAAAAAAAAA"] {
        assert_eq!(
            fixture.request(Some(&ada), "GET", &format!("/people?{query}"), &Value::Null).status,
            400,
            "{query}"
        );
    }
}

#[test]
fn retry_completes_a_post_that_an_earlier_release_began() {
    let fixture = FeedFixture::start(&[NO_SHEDDING]);
    let ada = fixture.create_user("ada");
    let key = u128::from_be_bytes(RequestKey::from_client(ada.id.parse().ok(), "post", b"once").bytes());
    let add = format!("OBJ.ADD post NEAR {0} KEY feed:{key:032x}:post FIELDS text hello author {0}", ada.id);
    let mut graph = TcpStream::connect(fixture.site.graph_resp).unwrap();
    graph.write_all(format!("{add}\r\nQUIT\r\n").as_bytes()).unwrap();
    let added = read_to_string(graph).unwrap();

    let send = |text: &str| {
        fixture.request_with(Some(&ada), "POST", "/posts", &json!({"text": text}), &["Idempotency-Key: once"])
    };
    assert_eq!(send("other").status, 422);
    assert!(added.contains(send("hello").json()["id"].as_str().unwrap()), "{added}");
    assert_eq!(texts(&fixture.get(&ada, "/users/me/posts")), ["hello"]);
}

#[test]
fn hidden_post_leaves_only_the_home_feed() {
    let fixture = FeedFixture::start(&[NO_SHEDDING]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    let post = format!("/posts/{}", fixture.post(&ada, "hello"));
    fixture.follow(&bob, &ada);

    fixture.put(&bob, &format!("{post}/hide"));
    assert!(fixture.home(&bob).is_empty());
    assert_eq!(fixture.get(&bob, &post)["hidden"], true);
    assert_eq!(fixture.get(&ada, &post)["hidden"], Value::Null);
    assert_eq!(texts(&fixture.get(&bob, "/users/ada/posts")), ["hello"]);

    fixture.delete(&bob, &format!("{post}/hide"));
    assert_eq!(fixture.home(&bob), ["hello"]);
}

#[test]
fn capitals_crlf_and_plain_spellings_are_accepted() {
    let fixture = FeedFixture::start(&[NO_SHEDDING]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    assert_eq!(fixture.get(&bob, "/users/Ada")["id"], ada.id);

    assert!(fixture.home(&ada).is_empty());
    fixture.post(&ada, "one\r\ntwo");
    let home = fixture.get(&ada, "/home");
    assert_eq!(texts(&home), ["one\ntwo"]);
    assert_eq!(home["order"], "ranked", "a first post is no sign of degradation");

    fixture.request_ok(&ada, "PATCH", "/users/me", &json!({"name": "Łukasz Søren"}));
    assert_eq!(fixture.get(&bob, "/people?q=lukasz+soren")["items"][0]["id"], ada.id);
}
