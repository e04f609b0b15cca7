//! Tests cache warming, batched notifications and the heavy model in a running feed.

use std::io::BufRead;
use std::time::{SystemTime, UNIX_EPOCH};

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};

use crate::feed::{FeedFixture, User};
use crate::feed_delivery::metric;
use crate::harness::{Site, assert_contains, eventually, request, seawall, stdout_of};

const NO_SHEDDING: [&str; 2] = ["--set", "feed.shed.steps=[{}]"];

fn pin(site: &Site, level: u8) {
    let body = json!({ "level": level }).to_string();
    eventually("the level is pinned", || {
        request(site.feed, "PUT", "/-/degradation", "localhost", &[], body.as_bytes()).status == 200
    });
}

#[test]
fn heavy_model_reranks_until_level_1() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    let liked = fixture.post(&ada, "liked");
    fixture.post(&ada, "other");
    fixture.request_ok(&bob, "PUT", &format!("/posts/{liked}/reaction"), &json!({"reaction": "like"}));
    fixture.follow(&bob, &ada);
    let add = |heavy_gain: f64| {
        let gain = |low| json!({"value": 0.1, "low": low, "high": 0.2});
        let model = json!({
            "format": 2,
            "weights": {"likes": -1},
            "trained": {"from": 1, "to": 2, "queries": 3, "gain": gain(0.05)},
            "heavy": {"gain": gain(heavy_gain), "trees": [["likes", 0.5, 0, 10]]},
        });
        fixture.request(None, "POST", "/operator/models", &json!({"model": model.to_string()})).status
    };
    assert_eq!([add(-0.01), add(0.01)], [422, 201]);
    let ranks_first = |text: &str| {
        fixture.request(None, "DELETE", "/operator/cache", &Value::Null);
        let page = fixture.get(&bob, "/home");
        page["model"] == 1 && page["items"][0]["text"] == text
    };
    pin(&fixture.site, 0);
    eventually("the heavy model ranks", || ranks_first("liked"));
    pin(&fixture.site, 1);
    eventually("the light model ranks", || ranks_first("other"));
}

#[test]
fn scheduled_warming_survives_restart_waits_for_level_0_and_reports_its_hit() {
    let hour = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() / 3_600;
    let window = format!("feed.warming={{off_peak_start={},off_peak_hours=4}}", (hour - 1) % 24);
    let mut fixture = FeedFixture::start(&["--set", &window]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    fixture.follow(&bob, &ada);
    fixture.post(&ada, "hello");
    assert_eq!(fixture.home(&bob), ["hello"]);
    eventually("the visit is saved", || metric(&fixture, "activity_writes_total") > 0);

    // Nothing is warmed without the graph, so the pin comes first.
    let site = fixture.site.clone();
    drop(fixture);
    let up = site.up(&[&["registry", "feed", "--set", &window][..], &NO_SHEDDING].concat());
    fixture = FeedFixture { site: site.clone(), up };
    eventually("the feed listens", || std::net::TcpStream::connect(site.feed).is_ok());
    pin(&site, 1);
    let _graph = site.start(&["graph"]);
    fixture.up.wait_ready(&[site.feed]);
    eventually("warming is paused", || metric(&fixture, "warming_paused") == 1);
    assert_eq!(metric(&fixture, "cache_feeds"), 0);

    pin(&site, 0);
    // A feed that is still being built takes 256 bytes.
    eventually("the feed is warmed", || metric(&fixture, "cache_bytes") > 256);
    assert_eq!(fixture.home(&bob), ["hello"]);
    assert_eq!(metric(&fixture, r#"warmed_feeds_total{kind="scheduled",outcome="hit"}"#), 1);
    let report = stdout_of(&seawall(&["feed", "--addr", &site.feed.to_string(), "warming"]));
    assert_contains(&report, &["login", "scheduled   hit share 100 %  hit 1, wasted 0", "predictive"]);
}

/// Reads notifications from an event stream. Returns their comment ids, and the last event id.
fn read_comments(lines: &mut impl Iterator<Item = String>, count: usize) -> (Vec<Value>, String) {
    let (mut comments, mut last_id, mut keep_alives) = (Vec::new(), String::new(), 0);
    while comments.len() < count {
        let line = lines.next().unwrap();
        keep_alives += u32::from(line == ":");
        assert!(keep_alives < 4, "only {comments:?} arrived");
        if let Some(id) = line.strip_prefix("id: ") {
            id.clone_into(&mut last_id);
        } else if let Some(data) = line.strip_prefix("data: ").filter(|data| data.contains("handle")) {
            comments.push(serde_json::from_str::<Value>(data).unwrap()["comment"].take());
        }
    }
    (comments, last_id)
}

#[test]
fn batched_notifications_arrive_once_also_after_a_crash() {
    needs!(POSTGRES);
    let postgres = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let store = format!("store.url={}", postgres.url());
    let fixture = FeedFixture::start(&["--set", &store]);
    let [ada, bob, eve] = fixture.create_users(["ada", "bob", "eve"]);
    let path = format!("/posts/{}/comments", fixture.post(&ada, "hello"));
    let comment = |fixture: &FeedFixture, user: &User| {
        fixture.request_ok(user, "POST", &path, &json!({"text": "hi"}))["id"].take()
    };
    pin(&fixture.site, 1);
    let mut lines = fixture.events(&ada, "0-0").lines().map(Result::unwrap);
    let first: Vec<Value> = (0..5).map(|_| comment(&fixture, &bob)).collect();
    let (received, last_id) = read_comments(&mut lines, 5);
    assert_eq!(received, first);
    eventually("they came in batches", || metric(&fixture, "notifications_batched_total") == 5);

    // A repeated action and a deleted user's action add nothing.
    for _ in 0..2 {
        fixture.follow(&ada, &bob);
        fixture.delete(&ada, &format!("/users/{}/follow", bob.id));
    }
    fixture.follow(&eve, &bob);
    fixture.home(&eve);
    fixture.delete(&eve, "/users/me");
    let second: Vec<Value> = (0..5).map(|_| comment(&fixture, &bob)).collect();
    let site = fixture.site.clone();
    drop(fixture);

    let up = site.start(&[&["registry", "graph", "feed", "--set", &store][..], &NO_SHEDDING].concat());
    let fixture = FeedFixture { site, up };
    let mut lines = fixture.events(&ada, &last_id).lines().map(Result::unwrap);
    assert_eq!(read_comments(&mut lines, 5).0, second);
    let count = |rows: &str| postgres.psql(format!("SELECT count(*) FROM feed_0.{rows}").as_bytes()).unwrap();
    eventually("nothing is held, and the deleted user's notification is gone", || {
        count("feed_held_notifications").trim() == "0" && count("feed_notices").trim() == "11"
    });

    fixture.home(&ada);
    let activity = format!("feed_activity WHERE user_id IN ({}, {})", ada.id, eve.id);
    eventually("the visit is saved", || count(&activity).trim() == "1");
    fixture.delete(&ada, "/users/me");
    eventually("the activity is erased", || count(&activity).trim() == "0");
}
