//! The links document's four tiers, all real: nginx as the CDN, a process's memory, Redis, and the store.

use std::net::SocketAddr;

use seawall_drill::block_on;
use seawall_testkit::http::Response;
use seawall_testkit::servers::nginx::{self, Role};
use seawall_testkit::servers::redis::nodes::Node;

use crate::fleet::{Site, Up, eventually, request};

fn links(site: &Site, settings: &[&str]) -> Up {
    let args: Vec<&str> = settings.iter().flat_map(|setting| ["--set", setting]).collect();
    let mut up = site.up(&[&["links"], &args[..]].concat());
    up.ready(&[site.links]);
    up
}

fn ask(at: SocketAddr, method: &str, path: &str) -> Response {
    request(at, method, path, "localhost", &[], b"")
}

fn shorten(site: &Site, alias: &str) {
    let body = format!(r#"{{"url":"https://example.org/","alias":"{alias}"}}"#);
    assert_eq!(request(site.links, "POST", "/api/v1/links", "localhost", &[], body.as_bytes()).status, 201);
}

fn metric(site: &Site, name: &str) -> u64 {
    let page = ask(site.links, "GET", "/metrics").into_text();
    page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or(0)
}

fn answered_by(site: &Site, tier: &str) -> u64 {
    metric(site, &format!(r#"seawall_links_redirects_total{{outcome="found",tier="{tier}"}}"#))
}

#[test]
fn a_cdn_answers_redirects_only_when_it_is_allowed_to_and_hears_of_no_deletion() {
    for (ttl, cache, reached_us, after_deletion) in [("0s", "MISS", 3, 410), ("1h", "HIT", 1, 302)] {
        let folder = tempfile::tempdir().unwrap();
        let site = Site::new(folder.path());
        let _up = links(&site, &[&format!("links.cdn_ttl={ttl}")]);
        let cdn = block_on(nginx::start(Role::Cdn { to: site.links }, None)).unwrap().unwrap();
        shorten(&site, "spring");
        let [_, _, third] = [(); 3].map(|()| ask(cdn.address(), "GET", "/spring"));
        assert_eq!(
            (third.header("location"), third.header("x-cache")),
            (Some("https://example.org/"), Some(cache))
        );
        assert_eq!(answered_by(&site, "app") + answered_by(&site, "source"), reached_us);
        assert_eq!(ask(cdn.address(), "GET", "/api/v1/links/spring").status, 200);
        assert_eq!(ask(cdn.address(), "DELETE", "/api/v1/links/spring").status, 204);
        assert_eq!(ask(cdn.address(), "GET", "/api/v1/links/spring").status, 410);
        assert_eq!(ask(cdn.address(), "GET", "/spring").status, after_deletion);
    }
}

#[test]
fn every_visit_is_counted_for_the_one_tier_that_answered_it() {
    let folder = tempfile::tempdir().unwrap();
    let (site, redis) = (Site::new(folder.path()), block_on(Node::start()).unwrap().unwrap());
    let _up =
        links(&site, &[&format!("links.redis.url=redis://{}", redis.address()), "links.cache_ttl=100ms"]);
    shorten(&site, "spring");
    let (tiers, mut visits) = (["app", "redis", "source"], 0);
    eventually("each tier has answered", || {
        // Now and then nobody comes for longer than memory lasts.
        std::thread::sleep(std::time::Duration::from_millis(150));
        for _ in 0..2 {
            assert_eq!(ask(site.links, "GET", "/spring").status, 302);
            visits += 1;
        }
        tiers.iter().all(|tier| answered_by(&site, tier) > 0)
    });
    assert_eq!(tiers.map(|tier| answered_by(&site, tier)).iter().sum::<u64>(), visits);
    assert_eq!(metric(&site, "seawall_links_cache_entries_max "), 100_000);
    eventually("the entry is counted", || metric(&site, "seawall_links_cache_entries ") == 1);
}

#[test]
fn a_link_that_is_visited_all_the_time_is_renewed_before_it_is_over() {
    let folder = tempfile::tempdir().unwrap();
    let site = Site::new(folder.path());
    let _up = links(&site, &["links.cache_ttl=1s"]);
    shorten(&site, "spring");
    eventually("it was renewed", || {
        assert_eq!(ask(site.links, "GET", "/spring").status, 302);
        metric(&site, "seawall_links_cache_renewed_total ") > 0
    });
}
