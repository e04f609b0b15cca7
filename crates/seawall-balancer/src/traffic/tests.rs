use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use seawall_cluster::{Freshness, Instance, Snapshot};
use seawall_net::telemetry::Scope;
use seawall_policy::{Mono, Wall};
use seawall_proxy::handler::{Decision, End, Error, Failure, FailureKind};
use seawall_proxy::{Handler, Response, Session};
use serde_json::{Value, json};

use super::export::PoolMetrics;
use super::live::Report;
use crate::config::Config;
use crate::exchange::Router;
use crate::files::Files;
use crate::fixture::{NOW, balancer, client, config, request, table};
use crate::table::{Table, TableBuilder};

fn assert_exports(table: &Table, lines: &[&str]) {
    let scope = Scope::new("balancer");
    PoolMetrics::new(&scope).update(table, NOW);

    let page = scope.encode();
    for line in lines {
        assert!(page.contains(&format!("seawall_balancer_pool_{line}\n")), "{line} is missing from {page}");
    }
}

/// A table with the default routes, after the registry has listed links at `ports`.
fn with_links(builder: &mut TableBuilder, ports: &[u16], now: Mono) -> Table {
    let instance = |port: &u16| Instance {
        id: port.to_string(),
        addr: ([127, 0, 0, 1], *port).into(),
        weight: 1,
        tags: Vec::new(),
        meta: [].into(),
    };
    let instances = ports.iter().map(instance).collect();
    builder.update_service("links", &Snapshot { instances, freshness: Freshness::Fresh });
    builder.build(&config(""), &Files::default(), now)
}

#[test]
fn pool_counts_its_backends_responses_and_the_balancers_own() {
    let (balancer, _) = balancer(
        "route = [{ host = 'a.test', pool = 'shop' }, { host = 'b.test', service = 'gone' }]\n\
         pool.shop = { backends = ['127.0.0.1:1'], availability = 99, latency_objective = '250ms' }",
    );
    let router = Router::new(balancer.clone(), 7);
    let send = |head: &str| router.on_request(&mut request(head), &client("127.0.0.1"), false, NOW);

    let Decision::Forward(mut session, mut attempt) = send("GET a.test/") else { panic!("not forwarded") };
    let mut response = Response { status: StatusCode::OK, ..Response::default() };
    let later = NOW + Duration::from_millis(30);
    assert!(session.on_response(&mut attempt, &response, true, later).is_none());
    session.on_relay(&attempt, &mut response, later);
    session.on_end(Some(attempt), End::Complete, later);

    let Decision::Forward(session, _) = send("GET a.test/") else { panic!("not forwarded") };
    let timeout = Error::Upstream(Failure::new(FailureKind::Timeout, true, "timed out"));
    assert_eq!(session.give_up(&timeout, NOW + Duration::from_secs(61)).status, 504);

    assert!(matches!(send("GET b.test/"), Decision::Reply(_)));
    assert_exports(
        &balancer.table(),
        &[
            r#"requests_total{pool="shop",class="2xx"} 1"#,
            r#"requests_total{pool="shop",class="4xx"} 0"#,
            r#"requests_total{pool="shop",class="5xx"} 1"#,
            r#"request_seconds_bucket{le="0.025",pool="shop"} 0"#,
            r#"request_seconds_bucket{le="0.05",pool="shop"} 1"#,
            r#"request_seconds_bucket{le="+Inf",pool="shop"} 2"#,
            r#"healthy_backends{pool="shop"} 1"#,
            r#"unchecked_backends{pool="shop"} 0"#,
            r#"availability_objective_ratio{pool="shop"} 0.99"#,
            r#"latency_objective_seconds{pool="shop"} 0.25"#,
            r#"requests_total{pool="gone",class="5xx"} 1"#,
            r#"healthy_backends{pool="gone"} 0"#,
            r#"availability_objective_ratio{pool="gone"} 0.999"#,
            r#"info{pool="gone",service="gone",kind="application"} 1"#,
        ],
    );
}

#[test]
fn new_backends_are_counted_as_unchecked() {
    assert_exports(
        &with_links(&mut TableBuilder::default(), &[1, 2], NOW),
        &[r#"healthy_backends{pool="links"} 0"#, r#"unchecked_backends{pool="links"} 2"#],
    );
}

#[test]
fn pool_is_unused_without_a_route_or_until_a_default_routes_system_has_run() {
    let unused = r#"info{pool="links",service="links",kind="unused"} 1"#;
    let system = r#"info{pool="links",service="links",kind="system"} 1"#;
    let mut builder = TableBuilder::default();
    assert_exports(&with_links(&mut builder, &[], NOW), &[unused]);
    assert_exports(&with_links(&mut builder, &[1], NOW), &[system]);
    assert_exports(&with_links(&mut builder, &[], NOW), &[system]);

    let own_route = table("route = [{ host = 'go.test', service = 'links' }]\npool.spare.service = 'next'");
    assert_exports(&own_route, &[system, r#"info{pool="spare",service="next",kind="unused"} 1"#]);
}

#[test]
fn removed_backend_is_reported_while_it_has_requests_in_flight() {
    let mut builder = TableBuilder::default();
    let first = with_links(&mut builder, &[1], NOW);
    let pool = first.pools.iter().find(|pool| !pool.members.is_empty()).unwrap();
    let attempt = pool.members[0].backend.begin(None, NOW);
    pool.traffic.record_status(StatusCode::OK);
    with_links(&mut builder, &[], NOW);

    let later = NOW + Duration::from_secs(3600);
    let last = with_links(&mut builder, &[], later);
    let state = || -> Value {
        let report = json!(Report::new(&last, "links", Wall(0), later));
        json!([report["backends"][0]["listed"], report["backends"][0]["in_flight"]])
    };
    assert_eq!(state(), json!([false, 1]));
    drop(attempt);
    assert_eq!(state(), json!([false, 0]));
    assert_exports(&last, &[r#"requests_total{pool="links",class="2xx"} 1"#]);
}

#[test]
fn availability_is_a_percentage_below_100() {
    for percent in [0.999, 100.0, f64::NAN] {
        let mut invalid: Config = Arc::unwrap_or_clone(config("pool.shop.service = 'shop'"));
        invalid.pool.get_mut("shop").unwrap().availability = Some(percent);
        assert!(invalid.check()[0].contains("availability: use a percentage"), "{percent}");
    }
}
