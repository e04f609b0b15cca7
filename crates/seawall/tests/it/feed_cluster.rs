//! Several feed processes on one PostgreSQL, each with its own data directory.

use std::io::BufRead;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use seawall_drill::block_on;
use seawall_feed::cluster::range_of;
use seawall_net::clock::SystemClock;
use seawall_rig::fault::proxy::Proxy;
use seawall_rig::fault::{Stream, Toxic};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::feed::{FeedFixture, User, texts};
use crate::feed_access::EventStream;
use crate::feed_delivery::metric;
use crate::harness::{Site, UpProcess, eventually, http_get, request};

/// A database, a registry and a graph.
struct Backends {
    up: UpProcess,
    database: Cluster,
}

impl Backends {
    fn start() -> Backends {
        let database = block_on(Cluster::start_new(&[])).unwrap().unwrap();
        let up = Site::temporary().start(&["registry", "graph", "--set", "graph.shed.steps=[{}]"]);
        Backends { up, database }
    }

    fn start_feed(&self, settings: &[&str]) -> FeedFixture {
        start_feed(
            Site { registry: self.up.site.registry, ..Site::temporary() },
            &self.database,
            settings,
            &[],
        )
    }
}

fn start_feed(site: Site, database: &Cluster, settings: &[&str], flags: &[&str]) -> FeedFixture {
    let url = format!("store.url={}", database.url());
    let common = [&*url, "feed.shed.steps=[{}]", "feed.deadline=30s", "feed.rank_timeout=10s"];
    let args = common.iter().chain(settings).flat_map(|setting| ["--set", setting]);
    FeedFixture {
        up: site.start(&Vec::from_iter(["feed"].into_iter().chain(args).chain(flags.iter().copied()))),
        site,
    }
}

fn own_ranges(feed: &FeedFixture) -> Vec<Value> {
    let report = http_get(feed.site.feed, "/-/ownership").json();
    let own = report["members"].as_array().unwrap().iter().find(|member| member["is_self"] == true);
    let own = own.filter(|_| report["is_settled"] == true);
    own.map(|own| own["ranges"].as_array().unwrap().clone()).unwrap_or_default()
}

fn wait_until_settled(feeds: &[&FeedFixture]) {
    eventually("each process has its share", || {
        let counts = Vec::from_iter(feeds.iter().map(|feed| own_ranges(feed).len()));
        !counts.contains(&0) && counts.iter().sum::<usize>() == 256
    });
}

/// Signs up users until one belongs to `feed`.
fn user_of(feed: &FeedFixture) -> User {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    loop {
        let user = feed.create_user(&format!("user_{}", COUNT.fetch_add(1, Ordering::Relaxed)));
        if own_ranges(feed).contains(&json!(range_of(user.id.parse().unwrap()).index())) {
            return user;
        }
    }
}

/// All of a feed's posts, oldest first.
fn all_posts(feed: &FeedFixture, reader: &User) -> Vec<String> {
    let (mut posts, mut after) = (Vec::new(), String::new());
    loop {
        let page = feed.get(reader, &format!("/home?limit=100&order=latest{after}"));
        posts.extend(texts(&page));
        let Some(next) = page["next"].as_str() else { return posts.into_iter().rev().collect() };
        after = format!("&after={next}");
    }
}

fn wait_for_posts(feed: &FeedFixture, readers: &[&User], expected: &[String]) {
    for reader in readers {
        eventually("the feed has each post once", || all_posts(feed, reader) == expected);
    }
}

#[test]
fn no_request_fails_while_processes_join_and_drain() {
    needs!(POSTGRES);
    const POSTS_MAX: usize = 200;
    let backends = Backends::start();
    let first = backends.start_feed(&[]);
    let author = first.create_user("author");
    let readers = Vec::from_iter((0..12).map(|n| first.create_user(&format!("reader_{n}"))));
    readers.iter().for_each(|reader| first.follow(reader, &author));
    let mut posts = Vec::from_iter((0..3).map(|n| format!("early {n}")));
    posts.iter().for_each(|text| drop(first.post(&author, text)));
    let start_paging = |reader| first.get(reader, "/home?limit=1&order=latest")["next"].clone();
    let cursors = Vec::from_iter(readers.iter().map(start_paging));

    let is_done = AtomicBool::new(false);
    let second = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                if posts.len() < POSTS_MAX {
                    posts.push(format!("post {}", posts.len()));
                    first.post(&author, posts.last().unwrap());
                }
                readers.iter().for_each(|reader| drop(first.home(reader)));
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        let moves = scope.spawn(|| {
            let (second, mut third) = (backends.start_feed(&[]), backends.start_feed(&[]));
            wait_until_settled(&[&first, &second, &third]);
            third.up.process.terminate().unwrap();
            assert_eq!(third.up.wait_exit(), Some(0));
            wait_until_settled(&[&first, &second]);
            second
        });
        let second = moves.join();
        is_done.store(true, Ordering::SeqCst);
        second.unwrap()
    });
    wait_for_posts(&second, &Vec::from_iter(&readers), &posts);
    for (reader, cursor) in readers.iter().zip(cursors) {
        let path = format!("/home?limit=100&order=latest&after={}", cursor.as_str().unwrap());
        let mut rest = texts(&second.get(reader, &path));
        rest.retain(|text| text.starts_with("early"));
        assert_eq!(rest, ["early 1", "early 0"], "the cursor is valid after the moves");
    }
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn retry_at_the_successor_of_a_silent_graph_returns_the_first_post() {
    needs!(POSTGRES);
    let database = block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let url = format!("--set=store.url={}", database.url());
    let [first, second] = [(); 2].map(|()| Site::temporary());
    // As after a reboot, the successor is listed before it has its ranges.
    let listed =
        format!("discovery.static={{graph-resp=[\"{}\",\"{}\"]}}", first.graph_resp, second.graph_resp);
    let args = ["graph", &url, "--set", &listed];
    let mut graph = first.start(&args);
    let feed = start_feed(Site::temporary(), &database, &[&listed], &[]);

    let ada = feed.create_user("ada");
    let post = || {
        feed.request_with(Some(&ada), "POST", "/posts", &json!({"text": "hello"}), &["Idempotency-Key: p"])
    };
    let created = post();
    assert_eq!(created.status, 201, "{created:?}");

    graph.process.pause().unwrap();
    let _successor = second.up(&args);
    eventually("the retry is replayed", || {
        let retry = post();
        assert!(matches!(retry.status, 201 | 429 | 500..), "{retry:?}");
        retry.status == 201 && retry.json()["id"] == created.json()["id"]
    });
    graph.process.resume().unwrap();
}

#[test]
fn no_post_is_missing_or_doubled_after_a_process_freezes_or_dies() {
    needs!(POSTGRES);
    let backends = Backends::start();
    let (first, mut second) = (backends.start_feed(&[]), backends.start_feed(&[]));
    wait_until_settled(&[&first, &second]);
    let [author, near] = [(); 2].map(|()| user_of(&first));
    let [other_author, far] = [(); 2].map(|()| user_of(&second));
    for reader in [&near, &far] {
        [&author, &other_author].into_iter().for_each(|author| first.follow(reader, author));
        assert!(first.home(reader).is_empty());
    }
    // Whichever process builds the feed of `far` must leave this user out.
    let muted = user_of(&second);
    let mute = format!("/users/{}/mute", muted.id);
    first.follow(&far, &muted);
    first.put(&far, &mute);
    first.post(&muted, "muted");
    second.request_ok(&muted, "PATCH", "/users/me", &json!({ "name": "Newsreader" }));
    let mut posts = Vec::new();
    let mut post = |feed: &FeedFixture, author: &User| {
        posts.push(format!("post {}", posts.len()));
        feed.post(author, posts.last().unwrap());
        posts.clone()
    };
    post(&second, &author);
    wait_for_posts(&first, &[&near, &far], &post(&first, &other_author));
    for feed in [&first, &second] {
        eventually("each does its own work", || metric(feed, "jobs_done_total") > 0);
        assert!(metric(feed, "pages_served_total") > 0);
    }

    post(&first, &other_author);
    second.up.process.pause().unwrap();
    let expected = post(&first, &author);
    wait_for_posts(&first, &[&near, &far], &expected);
    // Its cached feed of `far` lacks the last post.
    second.up.process.resume().unwrap();
    assert_eq!(all_posts(&second, &far), expected);

    wait_until_settled(&[&first, &second]);
    wait_for_posts(&second, &[&near, &far], &expected);
    post(&second, &other_author);
    second.up.process.kill().unwrap();
    wait_for_posts(&first, &[&near, &far], &post(&first, &author));
    first.delete(&far, &mute);
    eventually("unmuting shows the post", || all_posts(&first, &far).iter().any(|text| text == "muted"));
    first.create_user("newcomer");
    eventually("search finds users from before and after the kill", || {
        first.get(&near, "/people?q=new")["items"].as_array().unwrap().len() == 2
    });
    eventually("the queue is empty", || {
        backends.database.psql(b"SELECT count(*) FROM feed_0.feed_jobs").unwrap() == "0\n"
    });
}

#[test]
fn events_blocks_limits_and_operator_commands_span_processes() {
    needs!(POSTGRES);
    let backends = Backends::start();
    let limits = ["feed.follow_rate.rate=1/h", "feed.follow_rate.burst=3"];
    let first = backends.start_feed(&limits);
    let pin = |feed: &FeedFixture, level: Value| {
        let body = json!({ "level": level }).to_string();
        eventually("all processes confirm the pin", || {
            request(feed.site.feed, "PUT", "/-/degradation", "localhost", &[], body.as_bytes()).status == 200
        });
    };
    let pinned = |feed: &FeedFixture| http_get(feed.site.feed, "/-/degradation").json()["pinned"].clone();
    pin(&first, json!(1));
    let second = backends.start_feed(&limits);
    eventually("the new process adopts the pin", || pinned(&second) == 1);
    pin(&second, json!(0));
    assert_eq!(pinned(&first), 0);
    wait_until_settled(&[&first, &second]);
    let (ada, bob) = (user_of(&first), user_of(&second));

    first.follow(&bob, &ada);
    assert!(first.home(&bob).is_empty());
    // Like a browser, reconnects if the stream ends.
    let wait_for_event = |name: &str, cause: &dyn Fn()| {
        eventually(name, || {
            let mut lines = first.events(&bob, "1-1").lines().map_while(Result::ok);
            lines.any(|line| line == "event: here") && {
                cause();
                lines.any(|line| line == format!("event: {name}"))
            }
        });
    };
    wait_for_event("posts", &|| drop(second.post(&ada, "hello")));
    wait_for_event("notice", &|| second.follow(&ada, &bob));

    let follow = |feed: &FeedFixture| {
        feed.request(Some(&bob), "PUT", &format!("/users/{}/follow", ada.id), &Value::Null).status
    };
    assert_eq!([&first, &second, &first, &second].map(follow), [204, 204, 429, 429]);

    assert!(!first.home(&bob).is_empty());
    eventually("the feed is cached", || metric(&second, "cache_feeds") > 0);
    eventually("all confirm", || {
        first.request(None, "DELETE", "/operator/cache", &Value::Null).status == 204
    });
    eventually("the other process's cache is empty", || metric(&second, "cache_feeds") == 0);

    assert!(!first.home(&bob).is_empty());
    second.put(&ada, &format!("/users/{}/block", bob.id));
    assert!(first.home(&bob).is_empty());

    assert_eq!(
        first.request(None, "DELETE", &format!("/operator/users/{}", bob.id), &Value::Null).status,
        202
    );
    assert_eq!(second.request(Some(&bob), "GET", "/home", &Value::Null).status, 401);
}

#[test]
fn rankers_run_apart_and_replace_each_other() {
    needs!(POSTGRES);
    let backends = Backends::start();
    let api = backends.start_feed(&["feed.role=api"]);
    let mut rankers = [(); 2].map(|()| backends.start_feed(&["feed.role=ranker"]));
    assert!(std::net::TcpStream::connect(api.site.feed_ranker).is_err());
    assert_eq!(rankers[0].request(None, "GET", "/users/ada", &Value::Null).status, 404);
    assert_eq!(http_get(api.site.feed, "/-/ownership").json()["members"].as_array().unwrap().len(), 1);
    let ada = api.create_user("ada");
    api.post(&ada, "hello");
    let is_ranked = || {
        assert_eq!(api.request(None, "DELETE", "/operator/cache", &Value::Null).status, 204);
        api.get(&ada, "/home")["order"] == "ranked"
    };
    let has_ranked = |ranker: &FeedFixture| metric(ranker, "rank_requests_total") > 0;
    eventually("both rankers are called", || is_ranked() && rankers.iter().all(has_ranked));
    rankers[0].up.process.kill().unwrap();
    rankers[0].up.wait_exit();
    assert!((0..20).all(|_| is_ranked()));
}

#[test]
fn feed_that_is_built_from_a_lagging_follower_has_all_earlier_posts() {
    needs!(POSTGRES);
    let runtime = Runtime::new().unwrap();
    let database = runtime.block_on(Cluster::start_new(&[])).unwrap();
    let proxy = runtime.block_on(Proxy::start(database.address(), 1, Arc::new(SystemClock::new()))).unwrap();
    let start_graph = |url: String, is_follower_only: bool| {
        let (url, role) = (format!("store.url={url}"), format!("graph.follower_only={is_follower_only}"));
        Site::temporary().start(&["graph", "--set", "graph.shed.steps=[{}]", "--set", &url, "--set", &role])
    };
    let leader = start_graph(database.url(), false);
    let proxied = database.url().replace(&database.address().to_string(), &proxy.address().to_string());
    let lagging = start_graph(proxied, true);
    // Without deliveries, a feed has only what its build has read.
    let [first, second] = [&leader, &lagging].map(|graph| {
        let graph = format!("discovery.static={{graph-resp=[\"{}\"]}}", graph.site.graph_resp);
        start_feed(Site::temporary(), &database, &[&graph], &["--failpoint", "drop-fanout"])
    });
    wait_until_settled(&[&first, &second]);
    let (author, reader) = (user_of(&first), user_of(&second));
    second.follow(&reader, &author);
    assert!(second.home(&reader).is_empty());

    proxy.set(Stream::Down, Toxic::Latency { delay: Duration::from_millis(100), jitter: Duration::ZERO });
    let mut posts = Vec::new();
    for n in 0..3 {
        posts.push(format!("post {n}"));
        first.post(&author, &posts[n]);
        eventually("all confirm", || {
            first.request(None, "DELETE", "/operator/cache", &Value::Null).status == 204
        });
        wait_for_posts(&second, &[&reader], &posts);
    }
}

#[test]
fn deactivation_through_one_process_ends_access_in_another() {
    needs!(POSTGRES);
    let backends = Backends::start();
    let first = backends.start_feed(&[]);
    let second = backends.start_feed(&[]);
    wait_until_settled(&[&first, &second]);
    let user = user_of(&second);
    let streams =
        [&first, &second].map(|feed| EventStream::open(feed.site.feed, "/api/v1/events", &user.token));

    for action in ["deactivate", "reactivate"] {
        let path = format!("/operator/users/{}/{action}", user.id);
        assert_eq!(first.request(None, "POST", &path, &Value::Null).status, 204);
        for feed in [&first, &second] {
            assert_eq!(feed.request(Some(&user), "GET", "/home", &Value::Null).status, 401);
        }
    }
    streams.into_iter().for_each(EventStream::assert_ends);
}
