//! Tests post delivery and ranking: celebrity pull, sampled fan-out, cache warming, degradation levels, and
//! the sign-up rate limit.

use serde_json::{Value, json};

use crate::feed::{FeedFixture, User, texts};
use crate::harness::{Site, eventually, http_get, request};

/// The value of a feed metric, or 0 if it is absent.
pub(crate) fn metric(fixture: &FeedFixture, name: &str) -> u64 {
    let page = http_get(fixture.site.feed, "/metrics").into_text();
    let value =
        page.lines().find_map(|line| line.strip_prefix(&format!("seawall_feed_{name} "))?.parse().ok());
    value.unwrap_or(0)
}

/// Waits until all queued background jobs have finished.
fn wait_until_idle(fixture: &FeedFixture) {
    eventually("the queue is empty", || {
        // Metrics update once a second, so compare two readings.
        let before = metric(fixture, "jobs_done_total");
        std::thread::sleep(std::time::Duration::from_millis(1_500));
        metric(fixture, "jobs_waiting") == 0 && metric(fixture, "jobs_done_total") == before
    });
}

#[test]
fn celebrity_posts_are_pulled_instead_of_pushed() {
    let fixture = FeedFixture::start(&["--set", "feed.celebrity_followers=1"]);
    let [ada, bob, eve] = fixture.create_users(["ada", "bob", "eve"]);
    for reader in [&bob, &eve] {
        fixture.follow(reader, &ada);
    }
    fixture.post(&ada, "before");
    for reader in [&bob, &eve] {
        assert_eq!(fixture.home(reader), ["before"], "the feed is now cached");
    }
    wait_until_idle(&fixture);
    fixture.post(&ada, "after");
    wait_until_idle(&fixture);
    assert_eq!(metric(&fixture, "deliveries_total"), 0);
    for reader in [&bob, &eve] {
        let page = fixture.get(reader, "/home?limit=1");
        assert_eq!(texts(&page), ["after"], "on the first page, and on top");
        assert_eq!(fixture.home(reader), ["after", "before"], "no duplicates");
    }

    let shared = fixture.post(&eve, "from eve");
    fixture.put(&ada, &format!("/posts/{shared}/share"));
    let top = fixture.get(&bob, "/home")["items"][0].take();
    assert_eq!((&top["author"]["handle"], &top["shared_by"]["handle"]), (&json!("eve"), &json!("ada")));
    (0..8).for_each(|n| drop(fixture.post(&ada, &format!("post {n}"))));
    assert_eq!(fixture.home(&bob).len(), 3 + 8, "all posts since the last read");
}

#[test]
fn heavy_followers_get_sampled_feed_marked_as_such() {
    const AUTHORS: usize = 8;
    const POSTS: usize = 32;
    let fixture = FeedFixture::start(&["--set", "feed.lossy_follows=2"]);
    let authors: Vec<User> = (0..AUTHORS).map(|n| fixture.create_user(&format!("author_{n}"))).collect();
    let readers = fixture.create_users(["bob", "eve"]);
    let moderate = fixture.create_user("ann");
    fixture.follow(&moderate, &authors[0]);
    for reader in &readers {
        authors.iter().for_each(|author| fixture.follow(reader, author));
    }
    let is_sampled = |user| fixture.get(user, "/home")["sampled"] == json!(true);
    assert_eq!([&readers[0], &readers[1], &moderate].map(is_sampled), [true, true, false]);

    (0..POSTS).for_each(|n| drop(fixture.post(&authors[n % AUTHORS], &format!("post {n}"))));
    let posts_per_author = POSTS / AUTHORS;
    eventually("a user with few follows gets every post", || {
        fixture.home(&moderate).len() == posts_per_author
    });
    wait_until_idle(&fixture);
    // Each of the 64 deliveries has an independent 25% chance, so all or none is practically impossible.
    let delivered = metric(&fixture, "deliveries_total") as usize - posts_per_author;
    assert!((1..readers.len() * POSTS).contains(&delivered), "{delivered}");
}

#[test]
fn login_warms_the_feed_cache() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    fixture.follow(&bob, &ada);
    fixture.post(&ada, "hello");
    eventually("the feed is built before the first read", || {
        // Log in on each attempt: on a busy machine the warming job may expire before it runs.
        assert_eq!(fixture.request_ok(&bob, "POST", "/login", &Value::Null)["handle"], "bob");
        // A feed that is still being built takes 256 bytes.
        metric(&fixture, "cache_bytes") > 256
    });
    assert_eq!(fixture.home(&bob), ["hello"]);
    let served = |source: &str| metric(&fixture, &format!("homes_total{{how=\"{source}\"}}"));
    assert_eq!((served("ready"), served("made")), (1, 0));
}

#[test]
fn clearing_cache_loses_nothing_and_does_not_degrade() {
    // With 50 follows, the first read fetches the newest 80 posts of each.
    const POSTS: usize = 82;
    let fixture = FeedFixture::start(&[]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    fixture.follow(&bob, &ada);
    (2..50).for_each(|n| fixture.follow(&bob, &fixture.create_user(&format!("quiet_{n}"))));
    assert!(fixture.home(&bob).is_empty(), "the feed is now cached");
    (0..POSTS).for_each(|n| drop(fixture.post(&ada, &format!("post {n}"))));
    eventually("all posts are delivered", || fixture.home(&bob).len() == POSTS);
    let sorted = || {
        let mut home = fixture.home(&bob);
        home.sort();
        home
    };
    let before = sorted();
    assert_eq!(fixture.request(Some(&ada), "DELETE", "/operator/cache", &Value::Null).status, 204);
    eventually("the cache is empty", || metric(&fixture, "cache_feeds") == 0);
    assert_eq!(fixture.home(&bob).len(), POSTS);
    assert_eq!(sorted(), before);
    assert_eq!(fixture.get(&bob, "/home")["level"], 0);
}

#[test]
fn level_2_is_chronological_and_ranking_resumes_afterwards() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob, eve] = fixture.create_users(["ada", "bob", "eve"]);
    let loved = fixture.post(&ada, "loved");
    for reader in [&bob, &eve] {
        fixture.request_ok(reader, "PUT", &format!("/posts/{loved}/reaction"), &json!({"reaction": "love"}));
        fixture.follow(reader, &ada);
    }
    std::thread::sleep(std::time::Duration::from_millis(1_100));
    fixture.post(&ada, "new");
    let pin = |level: Value| fixture.request_ok(&ada, "PUT", "/operator/ladder", &json!({"level": level}));
    pin(json!(2));
    let page = fixture.get(&bob, "/home");
    assert_eq!(texts(&page), ["new", "loved"]);
    assert_eq!((&page["order"], &page["level"]), (&json!("latest"), &json!(2)));
    pin(Value::Null);
    let page = fixture.get(&eve, "/home");
    assert_eq!((&page["order"], &page["level"]), (&json!("ranked"), &json!(0)));
}

#[test]
fn sign_ups_are_rate_limited_per_address() {
    let fixture = FeedFixture::start(&["--set", "feed.sign_up_rate={rate=\"1/h\",burst=3}"]);
    let forwarded_for = |address: &str| format!("X-Forwarded-For: {address}");
    let sign_up = |address: &str, handle: &str| {
        let body = json!({"handle": handle, "name": handle});
        fixture.request_with(None, "POST", "/users", &body, &[&forwarded_for(address)])
    };
    for handle in ["one", "two", "three"] {
        assert_eq!(sign_up("203.0.113.9", handle).status, 201, "{handle}");
    }
    let rejected = sign_up("203.0.113.9", "four");
    assert_eq!((rejected.status, &*rejected.error_code()), (429, "rate_limited"));
    assert!(rejected.header("retry-after").is_some());
    let (browser, forwarded) = ("Accept: text/html,application/xhtml+xml", forwarded_for("203.0.113.9"));
    let form =
        request(fixture.site.feed, "POST", "/signup", "localhost", &[browser, &forwarded], b"handle=four");
    assert!(form.status == 429 && form.text().contains("One moment"), "expected an HTML page: {form:?}");
    assert_eq!(sign_up("203.0.113.10", "five").status, 201, "other addresses are not affected");
    fixture.create_user("six");
}

#[test]
fn balancer_routes_to_feed_by_host_name() {
    let site = Site::temporary();
    let _up = site.start(&["registry", "balancer", "graph", "feed"]);
    let get = |path: &str| request(site.balancer, "GET", path, "feed.localhost", &["Accept: text/html"], b"");
    eventually("the login page is reachable", || get("/").header("location") == Some("/login"));
    assert!(get("/join").text().contains("id=\"signup\""));
    // A proxied client is not an operator, although the balancer runs on this machine.
    assert_eq!(get("/api/v1/operator/ladder").status, 403);
    for method in ["GET", "PUT"] {
        let response =
            request(site.balancer, method, "/-/degradation", "feed.localhost", &[], br#"{"level":3}"#);
        assert_eq!(response.status, 403, "{method}");
    }
}

#[test]
fn degradation_endpoint_shares_its_pin_with_the_ladder_route() {
    let fixture = FeedFixture::start(&[]);
    let ada = fixture.create_user("ada");
    let send = |method, body: &str| {
        request(fixture.site.feed, method, "/-/degradation", "localhost", &[], body.as_bytes())
    };
    let pinned = send("PUT", r#"{"level":2}"#).json();
    assert_eq!((&pinned["level"], &pinned["pinned"]), (&json!(2), &json!(2)), "{pinned}");
    assert_eq!(fixture.request_ok(&ada, "GET", "/home", &Value::Null)["level"], 2);
    let ladder = fixture.request_ok(&ada, "GET", "/operator/ladder", &Value::Null);
    assert!(ladder["rungs"][1]["why"].is_string(), "{ladder}");
    assert_eq!(pinned["levels"][1]["reason"], ladder["rungs"][1]["why"]);
    assert_eq!(send("PUT", r#"{"level":9}"#).json()["error"]["code"], "bad_request");
    assert_eq!(send("GET", "").json(), pinned);
    assert_eq!(send("PUT", r#"{"level":null}"#).json()["pinned"], Value::Null);
}

#[test]
fn seen_posts_rank_lower_after_on_demand_build() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob, eve] = fixture.create_users(["ada", "bob", "eve"]);
    for text in ["one", "two"] {
        fixture.post(&ada, text);
    }
    fixture.follow(&bob, &ada);
    let top = texts(&fixture.get(&bob, "/home?limit=1"));
    // A follow forces a rebuild.
    fixture.follow(&bob, &eve);
    assert_eq!(fixture.home(&bob)[1..], top);
}

#[test]
fn ranking_follows_reader_actions_and_active_model() {
    let fixture = FeedFixture::start(&[]);
    let [ada, bob, eve] = fixture.create_users(["ada", "bob", "eve"]);
    let earlier = fixture.post(&ada, "earlier");
    let post = fixture.post(&ada, "ada");
    let eve_post = fixture.post(&eve, "eve");
    fixture.follow(&bob, &ada);
    fixture.follow(&bob, &eve);
    let wait_until_first = |author: &str, model: u64| {
        eventually(&format!("model {model} puts {author} first"), || {
            fixture.delete(&bob, "/operator/cache");
            let page = fixture.get(&bob, "/home");
            let explanation = fixture.get(&bob, &format!("/posts/{post}/why"));
            let is_by_model =
                [&page, &explanation].iter().all(|response| response["model"].as_u64().unwrap_or(0) == model);
            let first = texts(&page).into_iter().find(|text| text != "earlier");
            page["order"] == "ranked" && is_by_model && first.as_deref() == Some(author)
        });
    };
    // Eve's post wins regardless of age: it has a reaction and ada's has none.
    fixture.request_ok(&eve, "PUT", &format!("/posts/{eve_post}/reaction"), &json!({"reaction": "like"}));
    wait_until_first("eve", 0);
    fixture.request_ok(&bob, "POST", &format!("/posts/{earlier}/comments"), &json!({"text": "well said"}));
    wait_until_first("ada", 0);

    let trained = json!({"from": 1, "to": 2, "queries": 3, "gain": {"value": 0.2, "low": 0.1, "high": 0.3}});
    let contrary = json!({"format": 1, "weights": {"given_week": -1.0}, "trained": trained});
    fixture.request_ok(&bob, "POST", "/operator/models", &json!({"model": contrary.to_string()}));
    wait_until_first("eve", 1);
    fixture.request_ok(&bob, "PUT", "/operator/models/in-use", &json!({"version": 0}));
    wait_until_first("ada", 0);

    fixture.put(&bob, &format!("/posts/{earlier}/hide"));
    wait_until_first("eve", 0);
}

#[test]
fn level_1_halves_the_candidate_pool() {
    let fixture = FeedFixture::start(&["--set", "feed.len=20"]);
    let ada = fixture.create_user("ada");
    (0..12).for_each(|n| drop(fixture.post(&ada, &format!("post {n}"))));
    for (level, posts) in [(1, 10), (0, 12)] {
        fixture.request_ok(&ada, "PUT", "/operator/ladder", &json!({"level": level}));
        fixture.delete(&ada, "/operator/cache");
        assert_eq!(fixture.home(&ada).len(), posts, "level {level}");
    }
}

#[test]
fn fan_out_skips_inactive_users_without_losing_posts() {
    let fixture = FeedFixture::start(&["--set", "feed.active_within=1s"]);
    let [ada, bob] = fixture.create_users(["ada", "bob"]);
    fixture.follow(&bob, &ada);
    assert!(fixture.home(&bob).is_empty(), "the feed is now cached");
    std::thread::sleep(std::time::Duration::from_millis(1_100));
    fixture.post(&ada, "hello");
    eventually("the fan-out has finished", || metric(&fixture, "freshness_seconds_count") == 1);
    assert_eq!(fixture.home(&bob), ["hello"]);
    assert_eq!((metric(&fixture, "deliveries_total"), metric(&fixture, "homes_total{how=\"made\"}")), (0, 2));
}
