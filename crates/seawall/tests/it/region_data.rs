//! The systems in two regions, each with its own registry: `east` has the primary, and `west` a standby.

use std::net::SocketAddr;

use seawall_drill::block_on;
use seawall_testkit::http::Response;
use seawall_testkit::needs;
use serde_json::{Value, json};

use crate::chat_server::ChatServer;
use crate::feed::FeedFixture;
use crate::harness::{Site, create_link, eventually, http_get, request};
use crate::standbys::{Pair, counter};

/// The arguments of `seawall up` for a process in `region`.
fn in_region(pair: &Pair, region: &str, systems: &[&str], more: &[&str]) -> Vec<String> {
    let (east, west) = (pair.primary.address(), pair.standby.address());
    let own = [
        pair.setting.clone(),
        format!("store.region={region}"),
        format!("store.regions={{east=['{east}'], west=['{west}']}}"),
        "store.homes=['east']".to_owned(),
    ];
    let settings = own.into_iter().chain(more.iter().map(ToString::to_string));
    systems.iter().map(ToString::to_string).chain(settings.flat_map(|s| ["--set".to_owned(), s])).collect()
}

fn refs(args: &[String]) -> Vec<&str> {
    args.iter().map(String::as_str).collect()
}

/// Waits until the regions own these numbers of ranges.
fn until_ranges(addr: SocketAddr, east: usize, west: usize) {
    eventually(&format!("east has {east} ranges and west {west}"), || {
        let response = http_get(addr, "/-/ownership");
        let report = if response.status == 200 { response.json() } else { Value::Null };
        let count = |region: &str| {
            let members =
                report["members"].as_array().into_iter().flatten().filter(|m| m["region"] == region);
            members.map(|member| member["ranges"].as_array().unwrap().len()).sum::<usize>()
        };
        report["is_settled"] == true && [count("east"), count("west")] == [east, west]
    });
}

/// Repeats `read` until it succeeds, and has used the standby and not the primary.
fn until_local(addr: SocketAddr, what: &str, mut read: impl FnMut() -> bool) {
    let reads =
        || ["standby_reads", "reads"].map(|name| counter(addr, &format!("seawall_store_{name}_total ")));
    eventually(&format!("{what} stays in the region"), || {
        let [standby, primary] = reads();
        let (has_succeeded, after) = (read(), reads());
        has_succeeded && after[0] > standby && after[1] == primary
    });
}

#[test]
fn chat_and_links_read_locally_hold_writes_and_follow_a_promotion() {
    needs!(POSTGRES);
    let mut pair = Pair::start();
    let west =
        ChatServer::start(&refs(&in_region(&pair, "west", &["links"], &["chat.rates.reads.burst=60000"])));
    let token = format!("Authorization: {}", west.user("ann"));
    let path = format!("/api/v10/channels/{}/messages", west.guild("town", "ann").1);
    let send = |addr, text: &str| {
        let body = json!({"content": text}).to_string();
        request(
            addr,
            "POST",
            &path,
            "localhost",
            &[&token, "Content-Type: application/json"],
            body.as_bytes(),
        )
    };
    let history = |query: &str| {
        let page = request(west.addr, "GET", &format!("{path}{query}"), "localhost", &[&token], b"");
        (page.status == 200).then(|| page.json().as_array().unwrap().len())
    };
    assert_eq!(send(west.addr, "one").status, 200);
    for query in ["", "?after=1"] {
        until_local(west.addr, "the history", || history(query).inspect(|len| assert_eq!(*len, 1)).is_some());
    }

    let hold = "store.lag={regions=['west'], max='2s', action='hold'}";
    let east = ChatServer::start(&refs(&in_region(&pair, "east", &["links"], &[hold])));
    until_ranges(west.addr, 256, 0);
    let (near, far) = (west.up.site.links, east.up.site.links);
    let create = |addr, alias: &str| {
        create_link(addr, "localhost", &json!({"url": "https://example.com/", "alias": alias}))
    };
    let mut aliases = (0..).map(|n| format!("link{n}"));
    until_local(near, "a redirect that misses the cache", || {
        let alias = aliases.next().unwrap();
        // A slow machine may exceed the bound for a moment.
        let is_created = create(far, &alias).status == 201;
        pair.catch_up();
        is_created && http_get(near, &format!("/{alias}")).status == 302
    });

    block_on(pair.standby.crash()).unwrap().unwrap();
    eventually("the primary serves the history", || history("") == Some(1));
    let is_held =
        |response: Response| response.status == 503 && response.text().contains("until another region");
    eventually("links are held", || is_held(create(far, "lost")));
    eventually("messages are held", || is_held(send(east.addr, "lost")));
    let is_raised =
        |line: &str| line.starts_with("seawall_store_region_lag_exceeded{") && line.ends_with(" 1");
    eventually("the alert's metric is raised", || http_get(far, "/metrics").text().lines().any(is_raised));
    eventually("chat is ready all the same", || http_get(east.addr, "/-/ready").status == 200);

    block_on(pair.primary.crash()).unwrap().unwrap();
    block_on(pair.standby.start()).unwrap().unwrap();
    pair.standby.promote();
    eventually("the lost messages are gone", || {
        history("") == Some(1) && http_get(near, "/lost").status == 404
    });
    until_ranges(west.addr, 0, 256);
    eventually("east writes to west", || send(east.addr, "two").status == 200);
    eventually("west has the message", || history("") >= Some(2));
}

#[test]
fn follower_region_fills_the_graph_locally_and_the_feed_reports_a_failover() {
    needs!(POSTGRES);
    let mut pair = Pair::start();
    let policy = "feed.degradation=feed-immediate";
    let east = FeedFixture::start(&refs(&in_region(&pair, "east", &[], &[policy])));
    let followers = [policy, "graph.follower_only=true", "feed.follower_only=true"];
    let west = FeedFixture::start(&refs(&in_region(&pair, "west", &[], &followers)));
    let (Site { graph, feed, .. }, mut ids) = (west.site.clone(), 100..);
    until_local(graph, "a miss of the graph's cache", || {
        http_get(graph, &format!("/v1/assocs/{}/mutes", ids.next().unwrap())).status == 200
    });
    let [ada, bob] = west.create_users(["ada", "bob"]);
    west.follow(&bob, &ada);
    west.post(&ada, "hello");
    eventually("the post is delivered", || west.home(&bob) == ["hello"]);

    let is_level_4 = || http_get(feed, "/-/ready").text().contains("level 4");
    assert!(!is_level_4());
    block_on(pair.primary.stop()).unwrap().unwrap();
    pair.standby.promote();
    eventually("the feed is at level 4", is_level_4);
    until_ranges(feed, 256, 0);
    eventually("posting works", || {
        west.request(Some(&ada), "POST", "/posts", &json!({"text": "again"})).status == 201
    });
    drop(east);
}
