//! Who gets what, and from whom: celebrities, long lists of people, feeds made ahead, and strangers who sign up.

use serde_json::{Value, json};

use crate::feed::{Person, Town, texts};
use crate::fleet::{Site, eventually, request};

/// The value of one of the feed's metrics; 0 where it was never counted.
pub(crate) fn metric(town: &Town, name: &str) -> u64 {
    let page = request(town.site.feed, "GET", "/metrics", "localhost", &[], b"").into_text();
    let value =
        page.lines().find_map(|line| line.strip_prefix(&format!("seawall_feed_{name} "))?.parse().ok());
    value.unwrap_or(0)
}

/// Everything that follows from what was done so far has been done.
fn settled(town: &Town) {
    eventually("the queue is empty", || {
        // Counted once a second: what is still to be counted is seen the second time.
        let before = metric(town, "jobs_done_total");
        std::thread::sleep(std::time::Duration::from_millis(1_500));
        metric(town, "jobs_waiting") == 0 && metric(town, "jobs_done_total") == before
    });
}

#[test]
fn posts_of_celebrities_are_brought_to_nobody_and_found_by_everybody() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &["--set", "feed.celebrity_followers=1"]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| town.person(handle));
    for reader in [&bob, &eve] {
        town.follow(reader, &ada);
    }
    town.post(&ada, "before");
    for reader in [&bob, &eve] {
        assert_eq!(town.home(reader), ["before"], "in memory from now on");
    }
    settled(&town);
    town.post(&ada, "after");
    settled(&town);
    assert_eq!(metric(&town, "deliveries_total"), 0);
    for reader in [&bob, &eve] {
        let page = town.does(reader, "GET", "/home?limit=1", &Value::Null);
        assert_eq!(texts(&page), ["after"], "on the first page, and on top");
        assert_eq!(town.home(reader), ["after", "before"], "once");
    }

    let shared = town.post(&eve, "from eve");
    town.does(&ada, "PUT", &format!("/posts/{shared}/share"), &Value::Null);
    let top = town.does(&bob, "GET", "/home", &Value::Null)["items"][0].take();
    assert_eq!((&top["author"]["handle"], &top["shared_by"]["handle"]), (&json!("eve"), &json!("ada")));
    (0..8).for_each(|n| drop(town.post(&ada, &format!("post {n}"))));
    assert_eq!(town.home(&bob).len(), 3 + 8, "all that came between two looks");
}

#[test]
fn who_follows_too_many_gets_a_part_of_their_posts_and_is_told_so() {
    const AUTHORS: usize = 8;
    const POSTS: usize = 32;
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &["--set", "feed.lossy_follows=2"]);
    let authors: Vec<Person> = (0..AUTHORS).map(|n| town.person(&format!("author_{n}"))).collect();
    let readers = ["bob", "eve"].map(|handle| town.person(handle));
    let moderate = town.person("ann");
    town.follow(&moderate, &authors[0]);
    for (reader, author) in
        readers.iter().flat_map(|reader| authors.iter().map(move |author| (reader, author)))
    {
        town.follow(reader, author);
    }
    let is_sampled = |who| town.does(who, "GET", "/home", &Value::Null)["sampled"] == json!(true);
    assert_eq!(
        (is_sampled(&readers[0]), is_sampled(&readers[1]), is_sampled(&moderate)),
        (true, true, false)
    );

    (0..POSTS).for_each(|n| drop(town.post(&authors[n % AUTHORS], &format!("post {n}"))));
    let of_one = POSTS / AUTHORS;
    eventually("who follows few gets all", || town.home(&moderate).len() == of_one);
    settled(&town);
    // A quarter of 64, each by a lot of its own: that all or none are drawn does not happen.
    let delivered = metric(&town, "deliveries_total") as usize - of_one;
    assert!((1..readers.len() * POSTS).contains(&delivered), "{delivered}");
}

#[test]
fn whoever_logs_in_finds_their_feed_ready() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [ada, bob] = ["ada", "bob"].map(|handle| town.person(handle));
    town.follow(&bob, &ada);
    town.post(&ada, "hello");
    eventually("it is made before he asks for it", || {
        // Again, as on a busy machine it may come too late to be of use.
        assert_eq!(town.does(&bob, "POST", "/login", &Value::Null)["handle"], "bob");
        // A feed that is still being made takes 256 bytes.
        metric(&town, "cache_bytes") > 256
    });
    assert_eq!(town.home(&bob), ["hello"]);
    let served = |how: &str| metric(&town, &format!("homes_total{{how=\"{how}\"}}"));
    assert_eq!((served("ready"), served("made")), (1, 0));
}

#[test]
fn an_emptied_cache_loses_nothing_and_is_no_trouble() {
    // Of 50 people the newest 80 posts are read at first.
    const POSTS: usize = 82;
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [ada, bob] = ["ada", "bob"].map(|handle| town.person(handle));
    town.follow(&bob, &ada);
    (2..50).for_each(|n| town.follow(&bob, &town.person(&format!("quiet_{n}"))));
    assert!(town.home(&bob).is_empty(), "in memory from now on");
    (0..POSTS).for_each(|n| drop(town.post(&ada, &format!("post {n}"))));
    eventually("all are there", || town.home(&bob).len() == POSTS);
    let sorted = || {
        let mut home = town.home(&bob);
        home.sort();
        home
    };
    let before = sorted();
    assert_eq!(town.ask(Some(&ada), "DELETE", "/operator/cache", &Value::Null).status, 204);
    eventually("nothing is in memory", || metric(&town, "cache_feeds") == 0);
    assert_eq!(town.home(&bob).len(), POSTS);
    assert_eq!(sorted(), before);
    assert_eq!(town.does(&bob, "GET", "/home", &Value::Null)["level"], 0);
}

#[test]
fn at_level_2_feeds_are_in_the_order_of_time_and_ranked_again_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| town.person(handle));
    let loved = town.post(&ada, "loved");
    for reader in [&bob, &eve] {
        town.does(reader, "PUT", &format!("/posts/{loved}/reaction"), &json!({"reaction": "love"}));
        town.follow(reader, &ada);
    }
    std::thread::sleep(std::time::Duration::from_millis(1_100));
    town.post(&ada, "new");
    let pin = |level: Value| town.does(&ada, "PUT", "/operator/ladder", &json!({"level": level}));
    pin(json!(2));
    let page = town.does(&bob, "GET", "/home", &Value::Null);
    assert_eq!(
        (texts(&page), &page["order"], &page["level"]),
        (vec!["new".into(), "loved".into()], &json!("latest"), &json!(2))
    );
    pin(Value::Null);
    let page = town.does(&eve, "GET", "/home", &Value::Null);
    assert_eq!((&page["order"], &page["level"]), (&json!("ranked"), &json!(0)));
}

#[test]
fn one_address_signs_up_so_many_people_by_program_and_by_form() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &["--set", "feed.sign_up_rate={rate=\"1/h\",burst=3}"]);
    let from = |address: &str| format!("X-Forwarded-For: {address}");
    let sign_up = |address: &str, handle: &str| {
        let body = json!({"handle": handle, "name": handle});
        town.ask_with(None, "POST", "/users", &body, &[&from(address)])
    };
    for handle in ["one", "two", "three"] {
        assert_eq!(sign_up("203.0.113.9", handle).status, 201, "{handle}");
    }
    let refused = sign_up("203.0.113.9", "four");
    assert_eq!((refused.status, &refused.json()["error"]["code"]), (429, &json!("rate_limited")));
    assert!(refused.header("retry-after").is_some());
    let (browser, forwarded) = ("Accept: text/html,application/xhtml+xml", from("203.0.113.9"));
    let form =
        request(town.site.feed, "POST", "/signup", "localhost", &[browser, &forwarded], b"handle=four");
    assert!(form.status == 429 && form.text().contains("One moment"), "a page: {}", form.text());
    assert_eq!(sign_up("203.0.113.10", "five").status, 201, "another address is not meant");
    town.person("six");
}

#[test]
fn the_balancer_leads_to_the_feed_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    let mut up = site.up(&["registry", "balancer", "graph", "feed"]);
    up.ready(&[site.admin, site.graph, site.feed]);
    let get = |path: &str| request(site.balancer, "GET", path, "feed.localhost", &["Accept: text/html"], b"");
    eventually("the door is found", || get("/").header("location") == Some("/login"));
    assert!(get("/login").text().contains("id=\"signup\""));
    // Who comes that way is no operator, though the balancer is on this machine.
    assert_eq!(get("/api/v1/operator/ladder").status, 403);
}

#[test]
fn what_was_shown_goes_below_also_where_the_feed_was_made_for_that_page() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &["--set", "feed.rank_timeout=3s"]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| town.person(handle));
    for text in ["one", "two"] {
        town.post(&ada, text);
    }
    town.follow(&bob, &ada);
    let top = texts(&town.does(&bob, "GET", "/home?limit=1", &Value::Null));
    // Has it made anew.
    town.follow(&bob, &eve);
    assert_eq!(town.home(&bob)[1..], top);
}

#[test]
fn the_order_follows_what_a_reader_does_and_the_model_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &[]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|handle| town.person(handle));
    let earlier = town.post(&ada, "earlier");
    let post = town.post(&ada, "ada");
    let of_eve = town.post(&eve, "eve");
    town.follow(&bob, &ada);
    town.follow(&bob, &eve);
    let comes_first = |who: &str, model: u64| {
        eventually(&format!("model {model} puts {who} first"), || {
            town.does(&bob, "DELETE", "/operator/cache", &Value::Null);
            let page = town.does(&bob, "GET", "/home", &Value::Null);
            let why = town.does(&bob, "GET", &format!("/posts/{post}/why"), &Value::Null);
            let is_by_model =
                [&page, &why].iter().all(|answer| answer["model"].as_u64().unwrap_or(0) == model);
            let first = texts(&page).into_iter().find(|text| text != "earlier");
            page["order"] == "ranked" && is_by_model && first.as_deref() == Some(who)
        });
    };
    // Newer or not, eve's has a reaction and ada's has none.
    town.does(&eve, "PUT", &format!("/posts/{of_eve}/reaction"), &json!({"reaction": "like"}));
    comes_first("eve", 0);
    town.does(&bob, "POST", &format!("/posts/{earlier}/comments"), &json!({"text": "well said"}));
    comes_first("ada", 0);

    let trained = json!({"from": 1, "to": 2, "queries": 3, "gain": {"value": 0.2, "low": 0.1, "high": 0.3}});
    let contrary = json!({"format": 1, "weights": {"given_week": -1.0}, "trained": trained});
    town.does(&bob, "POST", "/operator/models", &json!({"model": contrary.to_string()}));
    comes_first("eve", 1);
    town.does(&bob, "PUT", "/operator/models/in-use", &json!({"version": 0}));
    comes_first("ada", 0);

    town.does(&bob, "PUT", &format!("/posts/{earlier}/hide"), &Value::Null);
    comes_first("eve", 0);
}

#[test]
fn at_level_1_half_as_many_posts_are_looked_at() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &["--set", "feed.len=20"]);
    let ada = town.person("ada");
    (0..12).for_each(|n| drop(town.post(&ada, &format!("post {n}"))));
    for (level, posts) in [(1, 10), (0, 12)] {
        town.does(&ada, "PUT", "/operator/ladder", &json!({"level": level}));
        town.does(&ada, "DELETE", "/operator/cache", &Value::Null);
        assert_eq!(town.home(&ada).len(), posts, "level {level}");
    }
}

#[test]
fn nothing_is_brought_to_who_has_not_looked_for_long_and_they_miss_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let town = Town::start(dir.path(), &["--set", "feed.active_within=1s"]);
    let [ada, bob] = ["ada", "bob"].map(|handle| town.person(handle));
    town.follow(&bob, &ada);
    assert!(town.home(&bob).is_empty(), "in memory from now on");
    std::thread::sleep(std::time::Duration::from_millis(1_100));
    town.post(&ada, "hello");
    eventually("its way is timed", || metric(&town, "freshness_seconds_count") == 1);
    assert_eq!(town.home(&bob), ["hello"]);
    assert_eq!((metric(&town, "deliveries_total"), metric(&town, "homes_total{how=\"made\"}")), (0, 2));
}
