//! Per-route admission control: bulkheads, rate limits and priorities isolate routes from each other.

use std::io;
use std::time::Duration;

use seawall_balancer::config::Route;
use seawall_policy::priority::Priority;
use seawall_policy::{inflight, rate};
use seawall_testkit::http::Response;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, route, wait_until};

fn request_from(fixture: &Fixture, client: &str) -> Response {
    fixture.client().call("GET", "/", &format!("X-Forwarded-For: {client}\r\n"), b"").unwrap()
}

fn get_host(fixture: &Fixture, host: &str) -> io::Result<Response> {
    fixture.client().call("GET", "/", &format!("Host: {host}\r\n"), b"")
}

#[test]
fn bulkhead_isolates_hung_service_from_other_routes() {
    let (slow, healthy) = (Backend::start(Behavior::Hang), Backend::start(Behavior::Respond));
    let fixture = Fixture::configured(&[&healthy], |c| {
        c.probe.kind = seawall_balancer::config::ProbeKind::Tcp;
        let bulkhead = Some(inflight::Policy::in_flight_50());
        c.route.push(Route { bulkhead, ..route("slow.test", &[&slow]) });
    });
    std::thread::scope(|s| {
        for _ in 0..50 {
            s.spawn(|| get_host(&fixture, "slow.test"));
        }
        wait_until("50 requests are in flight", || fixture.in_flight() == 50);
        let rejected = get_host(&fixture, "slow.test").unwrap();
        assert_eq!((rejected.status, rejected.header("retry-after")), (503, Some("1")));
        assert!(rejected.error_code() == "route_full");
        for _ in 0..20 {
            assert_eq!(fixture.get("/").status, 200, "the other route is served");
        }
        fixture.stop(Duration::from_millis(100));
    });
}

#[test]
fn per_client_rate_limit_survives_reload() {
    let backend = Backend::start(Behavior::Respond);
    let limit = rate::Policy { rate: "1/h".parse().unwrap(), burst: 3, keys_max: 1_000 };
    let fixture = Fixture::configured(&[&backend], |c| c.route[0].rate = Some(limit));

    for _ in 0..3 {
        assert_eq!(request_from(&fixture, "203.0.113.9").status, 200);
    }
    let rejected = request_from(&fixture, "203.0.113.9");
    assert_eq!(rejected.status, 429);
    assert!(rejected.error_code() == "rate_limited");
    let seconds: u32 = rejected.header("retry-after").unwrap().parse().unwrap();
    assert!((3_000..=3_600).contains(&seconds), "{seconds}");
    assert_eq!(request_from(&fixture, "203.0.113.10").status, 200);
    assert!(fixture.metrics().contains(r#"outcome="RateLimited"} 1"#), "{}", fixture.metrics());

    let added = Backend::start(Behavior::Respond);
    fixture.reconfigure(|c| c.route.push(crate::fixture::route("two.test", &[&added])));
    fixture.wait_for_pools("the reload is applied", |pools| pools.len() == 2);
    assert_eq!(request_from(&fixture, "203.0.113.9").status, 429, "the reload did not reset the limit");
}

#[test]
fn zero_keys_max_shares_one_rate_limit() {
    let backend = Backend::start(Behavior::Respond);
    let limit = rate::Policy { rate: "1/h".parse().unwrap(), burst: 3, keys_max: 0 };
    let fixture = Fixture::configured(&[&backend], |c| c.route[0].rate = Some(limit));
    let status = |client: u8| request_from(&fixture, &format!("203.0.113.{client}")).status;
    assert_eq!([1, 2, 3, 4, 5].map(status), [200, 200, 200, 429, 429]);
}

#[test]
fn low_priority_route_is_shed_at_ninety_percent() {
    let (slow, healthy) = (Backend::start(Behavior::Hang), Backend::start(Behavior::Respond));
    let fixture = Fixture::configured(&[&healthy], |c| {
        c.main.in_flight_max = 10;
        c.probe.kind = seawall_balancer::config::ProbeKind::Tcp;
        c.route.push(route("slow.test", &[&slow]));
        c.route.push(Route { priority: Priority::P3, ..route("search.test", &[&healthy]) });
    });
    std::thread::scope(|s| {
        assert_eq!(get_host(&fixture, "search.test").unwrap().status, 200, "not shed while idle");
        for _ in 0..9 {
            s.spawn(|| get_host(&fixture, "slow.test"));
        }
        wait_until("9 requests are in flight", || fixture.in_flight() == 9);
        let search = get_host(&fixture, "search.test").unwrap();
        assert_eq!(search.status, 503);
        assert!(search.error_code() == "shed");
        assert_eq!(fixture.get("/").status, 200);
        fixture.stop(Duration::from_millis(100));
    });
}
