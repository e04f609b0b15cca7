//! A restored copy beside its running original, and the commands that resolve refusals.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::Output;

use serde_json::Value;

use crate::feed::FeedFixture;
use crate::harness::{
    Site, assert_contains, assert_exit, eventually, http_get, json_of, request, seawall, stdout_of,
};

fn on_data(site: &Site, args: &[&str]) -> Output {
    seawall(&[args, &["--data", site.dir.join("data").to_str().unwrap()]].concat())
}

/// Restores the present state of `original` for a site with other ports.
fn restore(original: &Site) -> Site {
    let backups = original.dir.join("backups").display().to_string();
    let copy = Site::temporary();
    stdout_of(&on_data(original, &["backup", "run", "--url", &backups]));
    stdout_of(&on_data(&copy, &["restore", "--url", &backups]));
    copy
}

fn wait_for_cause(addr: SocketAddr, cause: &str) {
    eventually(cause, || {
        TcpStream::connect(addr).is_ok() && http_get(addr, "/-/ready").text().contains(cause)
    });
}

#[test]
fn deletes_in_a_copy_stay_in_the_copy() {
    let live = FeedFixture::start(&[]);
    let ada = live.create_user("ada");
    let post = format!("/posts/{}", live.post(&ada, "kept"));

    // Its static list names the live graph, and its shards name the live owners.
    let site = restore(&live.site);
    let fixed = format!("discovery.static.graph-resp=['{}']", live.site.graph_resp);
    let copy = FeedFixture { up: site.up(&["feed", "--set", &fixed]), site };
    eventually("the port is bound", || TcpStream::connect(copy.site.feed).is_ok());
    assert!(copy.request(Some(&ada), "DELETE", &post, &Value::Null).status >= 500);
    wait_for_cause(copy.site.feed, "the graph belongs to an earlier generation");

    let _rest = copy.site.start(&["registry", "graph"]);
    eventually("the copy deletes the post", || {
        copy.request(Some(&ada), "DELETE", &post, &Value::Null);
        copy.request(Some(&ada), "GET", &post, &Value::Null).status == 404
    });
    assert_eq!(live.get(&ada, &post)["text"], "kept");
}

#[test]
fn copy_and_original_share_no_traffic_through_one_registry() {
    let live = Site::temporary();
    let _live = live.start(&["registry", "balancer", "links"]);
    live.wait_until_routed();
    let copy = Site { registry: live.registry, ..restore(&live) };
    let newer = format!("/{}", live.shorten("https://example.org/newer"));

    let mut up = copy.up(&["balancer", "links"]);
    wait_for_cause(copy.links, "another generation");
    up.wait_ready(&[copy.admin]);
    eventually("the copy's balancer has the list", || {
        copy.dir.join("data/discovery/discovery-links.json").exists()
    });

    let instances = http_get(live.registry, "/v1/health/service/links").json();
    assert_eq!(instances.as_array().unwrap().len(), 1, "{instances}");
    let visit = |site: &Site| request(site.balancer, "GET", &newer, "links.localhost", &[], b"").status;
    assert_eq!([visit(&live), visit(&copy)], [302, 503]);
    assert_contains(
        &stdout_of(&on_data(&copy, &["installation"])),
        &["generation 1.", "restored from", "SQLite"],
    );
}

#[test]
fn copy_does_not_register_in_place_of_a_stopped_original_until_told_to() {
    let live = Site::temporary();
    let _registry = live.in_subdirectory("registry").start(&["registry"]);
    let ports = || -> Vec<Value> {
        let instances = http_get(live.registry, "/v1/health/service/links").json();
        instances.as_array().unwrap().iter().map(|it| it["Service"]["Port"].clone()).collect()
    };
    let run_original = || {
        let mut original = live.start(&["links"]);
        eventually("only the original is registered", || ports() == [live.links.port()]);
        original.process.terminate().unwrap();
        assert_eq!(original.wait_exit(), Some(0));
    };
    run_original();

    let copy = Site { registry: live.registry, ..restore(&live) };
    let _copy = copy.up(&["links"]);
    wait_for_cause(copy.links, "may only be stopped");
    run_original();
    wait_for_cause(copy.links, "may only be stopped");
    assert!(ports().is_empty());

    stdout_of(&on_data(&copy, &["installation", "take-over"]));
    eventually("the copy is registered", || ports() == [copy.links.port()]);
}

#[test]
fn feed_keeps_to_its_graph_until_told_otherwise() {
    let site = Site::temporary();
    let graph = site.in_subdirectory("first").up(&["graph"]);
    let mut feed = site.start(&["registry", "feed"]);

    // Paused, so that the feed's next heartbeat already reaches the other graph.
    feed.process.pause().unwrap();
    drop(graph);
    let _empty = site.in_subdirectory("second").start(&["graph"]);
    feed.process.resume().unwrap();
    let mut advice = None;
    eventually("the feed refuses the graph", || {
        let cause = http_get(site.feed, "/-/ready").text().to_string();
        advice = cause.split(' ').skip_while(|word| *word != "trust-graph").nth(1).map(str::to_owned);
        advice.is_some()
    });
    stdout_of(&on_data(&site, &["installation", "trust-graph", &advice.unwrap()]));
    eventually("the feed accepts it", || !http_get(site.feed, "/-/ready").text().contains("trust-graph"));
    feed.wait_ready(&[site.feed]);
}

#[test]
fn lost_shard_stops_the_start_until_it_is_forgotten() {
    const ID: &str = "00112233445566778899aabbccddeeff";
    let site = Site::temporary();
    let up = site.start(&["links", "--set", &format!("up.installation={ID}")]);
    assert_exit(&on_data(&site, &["installation", "forget", "links"]), 1, &["is in use"]);
    drop(up);

    fs::remove_file(site.dir.join("data/links-0.db")).unwrap();
    let mut refused = site.up(&["links"]);
    assert_eq!(refused.wait_exit(), Some(1));
    assert_contains(&refused.log(), &["links-0.db is missing", "seawall installation forget links"]);

    let record = json_of(&on_data(&site, &["installation", "forget", "links", "--json"]));
    assert_eq!(record["identity"]["installation"], ID);
    site.start(&["links"]);
}
