//! Tests of the admin API, and that the data port does not serve it.

use seawall_balancer::api::{Explanation, Routes};
use seawall_testkit::http::blocking::Connection;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, route, wait_until};

fn explain(fixture: &Fixture, query: &str) -> Explanation {
    let response = fixture.admin_get(&format!("/explain?{query}"));
    assert_eq!(response.status, 200, "{}", response.text());
    serde_json::from_slice(&response.body).unwrap()
}

#[test]
fn data_port_serves_no_admin_endpoints() {
    let (backend, fixture) = Fixture::single(Behavior::Respond);
    for path in ["/-/healthy", "/-/ready", "/metrics", "/backends"] {
        assert_eq!(
            fixture.get(path).text(),
            backend.addr.port().to_string(),
            "{path} is forwarded to the backend"
        );
        let unrouted = fixture.client().call("GET", path, "Host: other.test\r\n", b"").unwrap();
        assert_eq!((unrouted.status, unrouted.error_code().as_str()), (404, "no_route"), "{path}");
    }
    let trace = fixture.client().call("TRACE", "/", "", b"").unwrap();
    assert_eq!((trace.status, trace.error_code().as_str()), (405, "method_not_allowed"));
}

#[test]
fn admin_port_lists_backends_and_routes() {
    let (first, second) = (Backend::start(Behavior::Respond), Backend::start(Behavior::Respond));
    let fixture = Fixture::configured(&[&first, &second], |c| c.route.push(route("*.one.test", &[&first])));
    assert_eq!(fixture.get("/").status, 200);
    let pools = fixture.pools();
    assert_eq!(pools.len(), 2);
    assert_eq!((pools[0].source.as_str(), pools[0].mode.as_str()), ("config", "normal"));
    assert_eq!(pools[0].routes, ["one.test"]);
    let status = fixture.backend_status(&first);
    assert_eq!((status.health.as_str(), status.breaker.as_str(), status.eligible), ("up", "closed", true));
    let routes: Routes = serde_json::from_slice(&fixture.admin_get("/routes").body).unwrap();
    let hosts: Vec<&str> = routes.routes.iter().map(|r| r.host.as_str()).collect();
    assert_eq!(hosts, ["one.test", "*.one.test"]);
    for (path, status) in [("/", 404), ("/nothing", 404), ("/-/healthy", 200), ("/metrics", 200)] {
        assert_eq!(fixture.admin_get(path).status, status, "{path}");
    }
    let response = Connection::open(fixture.admin)
        .unwrap()
        .with_host("one.test")
        .call("DELETE", "/backends", "", b"")
        .unwrap();
    assert_eq!((response.status, response.error_code().as_str()), (405, "method_not_allowed"));
}

#[test]
fn explain_describes_the_routing_decision() {
    let (first, second) = (Backend::start(Behavior::Respond), Backend::start(Behavior::Respond));
    let fixture = Fixture::with(&[&first, &second]);
    second.set_ready(false);
    wait_until("the backend is down", || fixture.backend_status(&second).health == "down");
    let explanation = explain(&fixture, "host=one.test&path=/x");
    let (a, b) = (first.addr, second.addr);
    assert_eq!(
        explanation.decision,
        format!(
            "GET one.test/x matches route one.test to pool {a},{b} (static; 1 of 2 up): {a} is \
                 selected; a failure is retried on another backend, up to 3 attempts (4 for connection \
                 failures, 2 for timeouts)"
        )
    );
    assert_eq!(explanation.candidates, [a.to_string()]);
    assert_eq!(explanation.others[0].why_not, "down: GET /-/ready returned 503");
    let post = explain(&fixture, "host=one.test&path=/x&method=post");
    assert!(
        post.decision.contains("only connection failures are retried, up to 4 attempts"),
        "{}",
        post.decision
    );
    let unrouted = explain(&fixture, "host=two.test");
    assert!(unrouted.route.is_none() && unrouted.decision.contains("404 no_route"), "{}", unrouted.decision);
    for bad in ["", "hots=one.test", "host=one.test&path=x", "host=one.test&method=a%20b"] {
        let response = fixture.admin_get(&format!("/explain?{bad}"));
        assert_eq!((response.status, response.error_code().as_str()), (400, "bad_query"), "{bad}");
    }
}

#[test]
fn admin_requests_are_not_counted_as_traffic() {
    let fixture = Fixture::from_toml("");
    for path in ["/-/ready", "/metrics", "/backends"] {
        fixture.admin_get(path);
    }
    let metrics = fixture.metrics();
    let counts = Vec::from_iter(
        metrics.lines().filter(|line| line.starts_with("seawall_balancer_http_requests_total")),
    );
    assert!(!counts.is_empty() && counts.iter().all(|line| line.ends_with(" 0")), "{counts:?}");
}
