//! Links and the feed under `seawall up` while their shards are split, merged back, or lose commits.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};

use crate::feed::{FeedFixture, texts};
use crate::harness::{Site, create_link, eventually, http_get, paced, request, stdout_of};

/// Nothing may be refused because the machine is busy.
const UNLIMITED: [&str; 8] = [
    "links.shed.steps=[{}]",
    "graph.shed.steps=[{}]",
    "links.deadline=30s",
    "graph.deadline=30s",
    "feed.deadline=30s",
    "feed.write_rate.rate=60000/m",
    "feed.write_rate.burst=60000",
    "links.block_size=16",
];

/// The flags of `store split`, and the reopenings so far. The last split puts the shards out of index order.
const STEPS: [(&[&str], u64); 5] =
    [(&[], 1), (&["--rollback"], 2), (&[], 3), (&["--complete"], 3), (&["--shard", "0"], 4)];

fn reopenings(addr: SocketAddr, system: &str) -> u64 {
    let (page, name) =
        (http_get(addr, "/metrics").into_text(), format!("seawall_{system}_store_reopenings_total "));
    page.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).unwrap_or(0)
}

fn assert_ready_without_crashes(addr: SocketAddr) {
    eventually("the system is ready", || http_get(addr, "/-/ready").status == 200);
    let ready = http_get(addr, "/-/ready").json();
    assert_eq!((&ready["restarts"], &ready["last_end"]), (&json!(0), &Value::Null), "{ready}");
}

/// Runs Python with `db` connected to a SQLite file.
fn with_database(file: &Path, script: &str) {
    let script =
        format!("import sqlite3, sys, time\ndb = sqlite3.connect(sys.argv[1], timeout=60)\n{script}");
    stdout_of(&needs::command("python3").args(["-c", &script]).arg(file).output().unwrap());
}

/// A page of the list of links: the codes and URLs, and the next cursor.
fn list(site: &Site, query: &str) -> (Vec<(String, String)>, Option<String>) {
    let page = http_get(site.links, &format!("/api/v1/links?{query}")).json();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let links =
        page["links"].as_array().unwrap().iter().map(|link| (text(&link["code"]), text(&link["url"])));
    (links.collect(), page["next"].as_str().map(str::to_owned))
}

fn list_rest(
    site: &Site,
    (mut links, mut next): (Vec<(String, String)>, Option<String>),
) -> Vec<(String, String)> {
    while let Some(after) = next {
        let page = list(site, &format!("limit=500&after={after}"));
        links.extend(page.0);
        next = page.1;
    }
    links
}

/// Threads that write until they are stopped.
struct Writers {
    is_stopped: AtomicBool,
    writes: [AtomicUsize; 3],
}

/// Keeps a failing test from hanging.
struct StopOnDrop<'a>(&'a Writers);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl Writers {
    fn run<T>(&self, writer: usize, write: impl Fn(usize) -> T) -> Vec<T> {
        let _stop_others = StopOnDrop(self);
        let numbers = std::iter::repeat_with(|| self.writes[writer].fetch_add(1, Ordering::Relaxed));
        numbers.take_while(|_| !self.is_stopped.load(Ordering::Relaxed)).map(|n| paced(|| write(n))).collect()
    }

    fn wait_for_more_writes(&self) {
        for writes in &self.writes {
            let target = writes.load(Ordering::Relaxed) + 5;
            eventually("more writes", || {
                assert!(!self.is_stopped.load(Ordering::Relaxed), "a write failed");
                writes.load(Ordering::Relaxed) >= target
            });
        }
    }
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn no_request_fails_during_splits_and_rollbacks_on_sqlite() {
    split_under_writes(&[], &STEPS);
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn no_request_fails_during_splits_and_rollbacks_on_postgres() {
    needs!(POSTGRES);
    let server = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
    split_under_writes(&["--set", &format!("store.url={}", server.url())], &STEPS[..2]);
}

/// The writes have no idempotency key, and nothing retries them.
fn split_under_writes(store: &[&str], steps: &[(&[&str], u64)]) {
    let limits = UNLIMITED.iter().flat_map(|setting| ["--set", setting]);
    let args: Vec<&str> =
        ["balancer", "links"].into_iter().chain(limits).chain(store.iter().copied()).collect();
    let fixture = FeedFixture::start(&args);
    let site = &fixture.site;
    site.wait_until_routed();
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    fixture.follow(&bob, &ada);
    let data = site.dir.join("data");
    let split = |system: &str, flags: &[&str]| {
        stdout_of(
            &site
                .run(&[&["store", "split", system, "--data", data.to_str().unwrap()], flags, store].concat()),
        )
    };
    let shorten = |url: String| (site.shorten(&url), url);
    let early: Vec<_> = (0..30).map(|n| shorten(format!("https://example.org/early/{n}"))).collect();
    let keyed = |n: usize| {
        let (key, body) =
            (format!("Idempotency-Key: k{n}"), json!({ "url": format!("https://example.org/keyed/{n}") }));
        let response =
            request(site.links, "POST", "/api/v1/links", "localhost", &[&key], body.to_string().as_bytes());
        assert_eq!(response.status, 201, "{response:?}");
        (response.json()["code"].as_str().unwrap().to_owned(), body["url"].as_str().unwrap().to_owned())
    };
    let first_page = list(site, "limit=20");

    let writers = Writers { is_stopped: AtomicBool::new(false), writes: Default::default() };
    let (plain, with_keys, posts) = std::thread::scope(|scope| {
        let plain = scope.spawn(|| writers.run(0, |n| shorten(format!("https://example.org/plain/{n}"))));
        let with_keys = scope.spawn(|| writers.run(1, keyed));
        let posts = scope.spawn(|| {
            writers.run(2, |n| {
                let post = fixture.post(&ada, &format!("post {n}"));
                fixture.request_ok(
                    &bob,
                    "POST",
                    &format!("/posts/{post}/comments"),
                    &json!({ "text": "yes" }),
                );
                post
            })
        });
        let stop = StopOnDrop(&writers);
        for &(flags, expected) in steps {
            for (system, addr) in [("links", site.links), ("feed", site.feed), ("graph", site.graph)] {
                split(system, flags);
                eventually("the system has reopened its store", || reopenings(addr, system) >= expected);
            }
            writers.wait_for_more_writes();
        }
        drop(stop);
        (plain.join().unwrap(), with_keys.join().unwrap(), posts.join().unwrap())
    });

    let mut stored = list_rest(site, list(site, "limit=500"));
    let mut written = [&early[..], &plain, &with_keys].concat();
    stored.sort();
    written.sort();
    assert_eq!(stored, written);
    let resumed = list_rest(site, first_page);
    for link in &early {
        assert_eq!(resumed.iter().filter(|listed| *listed == link).count(), 1, "an old cursor and {link:?}");
    }
    for (n, link) in with_keys.iter().enumerate().step_by(with_keys.len().div_ceil(40)) {
        assert_eq!(&keyed(n), link, "a key is replayed on either half");
    }

    assert_eq!(fixture.get(&bob, "/users/ada")["posts"], posts.len(), "no post is lost or made twice");
    // One for each comment and one for the follow. Each comes from a queued job.
    let expected = (posts.len() + 1).min(900);
    eventually("every job has run", || {
        let (mut ids, mut path) = (BTreeSet::new(), "/notifications?limit=100".to_owned());
        loop {
            let page = fixture.get(&ada, &path);
            ids.extend(page["items"].as_array().unwrap().iter().map(Value::to_string));
            let Some(next) = page["next"].as_str() else { return ids.len() >= expected };
            path = format!("/notifications?limit=100&after={next}");
        }
    });
    [site.links, site.feed, site.graph].into_iter().for_each(assert_ready_without_crashes);
    let log = fixture.up.log();
    assert!(!log.contains("deregistered") && !log.contains("ERROR"), "{log}");
}

#[test]
fn system_whose_store_keeps_changing_during_its_starts_recovers() {
    needs!(PYTHON);
    let site = Site::temporary();
    let _up = site.start(&["links"]);
    let script = "for n in range(1, 200):\n  \
                  db.executescript(f\"REPLACE INTO sw_meta (name, value) VALUES ('history', '{n}')\")\n  \
                  time.sleep(0.005)";
    with_database(&site.dir.join("data/links-0.db"), script);
    eventually("a link is created in the last history", || {
        let response = create_link(site.links, "localhost", &json!({ "url": "https://example.org/" }));
        response.status == 201 && response.json()["code"].as_str().unwrap().len() == 8
    });
    assert_ready_without_crashes(site.links);
    assert!(reopenings(site.links, "links") >= 1);
}

#[test]
fn jobs_that_a_rollback_brings_back_are_run() {
    needs!(PYTHON);
    let mut fixture = FeedFixture::start(&[]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    fixture.up.process.kill().unwrap();
    fixture.up.wait_exit();
    // The queue of an upper half is at hash 0.
    let job = json!({ "do": "tell", "from": bob.id, "to": ada.id, "what": { "kind": "followed" }, "at": 1 });
    let script = format!("db.execute('INSERT INTO feed_jobs VALUES (0, 1, 1, ?)', ['{job}'])\ndb.commit()");
    with_database(&fixture.site.dir.join("data/feed-0.db"), &script);
    fixture.up = fixture.site.start(&["registry", "graph", "feed", "--set", "feed.shed.steps=[{}]"]);
    eventually("the job has run", || fixture.get(&ada, "/notifications")["items"][0]["kind"] == "followed");
}

#[test]
fn feed_follows_a_graph_that_was_restored_alone() {
    needs!(PYTHON);
    let site = Site::temporary();
    let (_registry, mut graph) = (site.start(&["registry"]), site.start(&["graph"]));
    let fixture =
        FeedFixture { up: site.start(&["feed", "--set", "feed.shed.steps=[{}]"]), site: site.clone() };
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    fixture.follow(&bob, &ada);
    let deleted = fixture.post(&ada, "deleted after the backup");
    let (file, backup) = (site.dir.join("data/graph-0.db"), site.dir.join("backup.db"));
    with_database(&file, &format!("db.backup(sqlite3.connect({backup:?}))"));

    fixture.delete(&ada, &format!("/posts/{deleted}"));
    fixture.post(&ada, "lost");
    let eve = fixture.create_user("eve");
    // Rebuilds the cached feed, now without the deleted post.
    fixture.follow(&bob, &eve);
    assert_eq!(fixture.home(&bob), ["lost"]);

    graph.process.kill().unwrap();
    graph.wait_exit();
    let history = "REPLACE INTO sw_meta (name, value) VALUES ('history', '7')";
    with_database(&file, &format!("sqlite3.connect({backup:?}).backup(db)\ndb.executescript({history:?})"));
    let _graph = site.start(&["graph"]);
    eventually("the feed shows what the graph has", || {
        texts(&fixture.get(&bob, "/home")) == ["deleted after the backup"]
    });
    let sign_up =
        |handle| fixture.request(None, "POST", "/users", &json!({ "handle": handle, "name": handle }));
    eventually("the lost user's handle is free", || sign_up("eve").status == 201);
    assert_eq!(fixture.request(Some(&eve), "GET", "/home", &Value::Null).status, 401);
    assert_eq!(sign_up("ada").status, 409);
}
