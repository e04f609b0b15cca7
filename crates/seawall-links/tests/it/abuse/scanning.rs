//! The limit on unknown codes.

use std::net::SocketAddr;
use std::time::Duration;

use seawall_links::abuse;
use seawall_net::host::Host;
use seawall_testkit::clock::TestClock;
use seawall_testkit::http::Response;
use tempfile::tempdir;

use super::{config, create};
use crate::client::call;
use crate::support::{files, host, start_fresh, try_start};

async fn visit(addr: SocketAddr, method: &str, code: &str, client: &str) -> Response {
    call(addr, method, &format!("/{code}"), &format!("X-Forwarded-For: {client}\r\n"), "").await
}

#[tokio::test]
async fn client_with_many_unknown_codes_is_refused_every_code_for_a_while() {
    let (data, clock) = (tempdir().unwrap(), TestClock::new());
    let host = Host { clock: clock.clone(), ..host() };
    let config = config(abuse::Config { unknown_codes_max: 4, ..Default::default() });
    let p = try_start(config, host.clone(), files(data.path(), &host.clock, 1), data.path()).await.unwrap();
    create(p.addr, "known", "https://example.org/").await;

    // Neither one broken link nor the files that browsers request use up the limit.
    for code in ["broken", "favicon.ico", "robots.txt", "apple-touch-icon"].repeat(5) {
        assert_eq!(visit(p.addr, "GET", code, "2001:db8::1").await.status, 404);
    }
    for (method, code, status) in [("GET", "one", 404), ("HEAD", "two", 404), ("POST", "three", 405)] {
        assert_eq!(visit(p.addr, method, code, "2001:db8::2").await.status, status);
    }
    let reads = p.metric("seawall_links_store_read_seconds_count");
    for code in ["known", "known/", "four"] {
        let response = visit(p.addr, "GET", code, "2001:db8::3").await;
        assert_eq!((response.status, response.error_code().as_str()), (429, "rate_limited"));
        assert!((1..=150).contains(&response.header("retry-after").unwrap().parse().unwrap()));
        assert!(response.header("cache-control").unwrap().contains("no-store"));
    }
    assert_eq!(p.metric("seawall_links_store_read_seconds_count"), reads);
    assert_eq!(p.metric("seawall_links_scans_rate_limited_total"), 3);

    assert_eq!(visit(p.addr, "GET", "known", "2001:db8:0:1::1").await.status, 302, "another network");
    for n in 0..10 {
        assert_eq!(visit(p.addr, "GET", &format!("local{n}"), "127.0.0.1").await.status, 404);
    }
    clock.advance(Duration::from_secs(150));
    assert_eq!(visit(p.addr, "GET", "known", "2001:db8::1").await.status, 302);
    p.stop().await;
}

#[tokio::test]
async fn visitors_who_share_a_proxys_address_are_not_limited_by_default() {
    let (_data, p) = start_fresh(crate::support::config()).await;
    create(p.addr, "known", "https://example.org/").await;
    for n in 0..700 {
        assert_eq!(visit(p.addr, "GET", &format!("guess{n}"), "203.0.113.9").await.status, 404);
    }
    assert_eq!(visit(p.addr, "GET", "known", "203.0.113.9").await.status, 302);
    p.stop().await;
}
