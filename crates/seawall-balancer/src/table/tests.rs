//! Route precedence, and the state that survives a rebuild.

use std::collections::BTreeMap;

use seawall_cluster::Instance;
use seawall_policy::{Outcome, Wall};

use super::*;

const NOW: Mono = Mono(1_000_000_000);

fn addr(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn route_to(host: &str, path_prefix: Option<&str>, port: u16) -> Route {
    let path_prefix = path_prefix.map(str::to_owned);
    Route { host: host.to_owned(), path_prefix, backends: vec![addr(port)], ..Route::default() }
}

fn config(route: Vec<Route>) -> Arc<Config> {
    let config = Config { route, ..Config::default() };
    assert_eq!(config.check(), [] as [&str; 0]);
    Arc::new(config)
}

fn links() -> Arc<Config> {
    Arc::new(Config::default())
}

fn snapshot(ports: &[u16], freshness: Freshness) -> Snapshot {
    let instance = |port: &u16| Instance {
        id: format!("links-{port}"),
        addr: addr(*port),
        weight: 1,
        tags: Vec::new(),
        meta: BTreeMap::new(),
    };
    Snapshot { instances: ports.iter().map(instance).collect(), freshness }
}

fn ports(table: &Table) -> Vec<u16> {
    table.pools[0].members.iter().map(|b| b.addr().port()).collect()
}

#[test]
fn most_specific_route_wins() {
    let table = TableBuilder::new().build(
        &config(vec![
            route_to("*", None, 1),
            route_to("*.example.org", None, 2),
            route_to("*.eu.example.org", None, 3),
            route_to("api.example.org", Some("/v1"), 4),
            route_to("api.example.org", Some("/v1/users"), 5),
            route_to("api.example.org", Some("/static/"), 6),
            route_to("::1", None, 7),
            route_to("127.0.0.1", Some("/"), 8),
        ]),
        NOW,
    );
    for (host, path, port) in [
        ("api.example.org", "/v1", Some(4)),
        ("api.example.org", "/v1/", Some(4)),
        ("api.example.org", "/v1/users/7", Some(5)),
        // Whole segments.
        ("api.example.org", "/v1/usersonly", Some(4)),
        ("api.example.org", "/static/x", Some(6)),
        // An exact host never falls back to a wildcard, even if no path matches.
        ("api.example.org", "/static", None),
        ("api.example.org", "/v10", None),
        ("API.Example.ORG", "/v1", Some(4)),
        ("api.example.org.", "/v1", Some(4)),
        ("www.example.org", "/", Some(2)),
        ("a.b.example.org", "/", Some(2)),
        ("www.eu.example.org", "/", Some(3)),
        // A wildcard matches subdomains only.
        ("eu.example.org", "/", Some(2)),
        ("example.org", "/", Some(1)),
        ("badexample.org", "/", Some(1)),
        ("", "/", Some(1)),
        ("[::1]", "/", Some(7)),
        ("127.0.0.1", "/x", Some(8)),
        ("other", "*", Some(1)),
    ] {
        let found = table.route(host, path).map(|r| r.pool.members[0].addr().port());
        assert_eq!(found, port, "{host}{path}");
    }
}

#[test]
fn unknown_host_has_no_route_without_catch_all() {
    let table = TableBuilder::new().build(&links(), NOW);
    assert!(table.route("links.localhost", "/x").is_some());
    assert!(table.route("localhost", "/x").is_none());
}

#[test]
fn host_pattern_accepts_names_addresses_and_wildcards() {
    for good in
        ["links.localhost", "LINKS", "*.a-b.example.org", "*", "[::1]", "::1", "10.0.0.1", "a_b.test"]
    {
        assert!(HostPattern::parse(good).is_some(), "{good}");
    }
    for bad in
        ["", "*.", "**", "*x.org", "a.*.org", "a b", "a..b", ".a", "a:80", "[::1]:80", "ü.org", "a/b"]
    {
        assert_eq!(HostPattern::parse(bad), None, "{bad}");
    }
}

#[test]
fn backend_state_survives_table_rebuild() {
    let mut builder = TableBuilder::new();
    let first = builder.build(&config(vec![route_to("a.test", None, 1)]), NOW);
    let attempt = first.pools[0].members[0].begin(None, NOW);
    let second =
        builder.build(&config(vec![route_to("b.test", None, 1), route_to("c.test", None, 2)]), NOW);
    let backend = &second.route("b.test", "/").unwrap().pool.members[0];
    assert_eq!((backend.in_flight(), backend.requests()), (1, 1));
    attempt.end(Outcome::Failed, false, NOW);
    assert_eq!((backend.in_flight(), backend.failures()), (0, 1));
}

#[test]
fn removed_backend_is_retained_for_one_minute() {
    let requests_after = |gone_for: u64| {
        let mut builder = TableBuilder::new();
        builder.update_service("links", &snapshot(&[1], Freshness::Fresh));
        drop(builder.build(&links(), NOW).pools[0].members[0].begin(None, NOW));
        // The backend is removed after an hour without changes.
        let removed_at = NOW + Duration::from_secs(3600);
        builder.update_service("links", &snapshot(&[], Freshness::Fresh));
        assert!(ports(&builder.build(&links(), removed_at)).is_empty());
        let returned_at = removed_at + Duration::from_secs(gone_for);
        assert!(ports(&builder.build(&links(), returned_at)).is_empty());
        builder.update_service("links", &snapshot(&[1], Freshness::Fresh));
        builder.build(&links(), returned_at).pools[0].members[0].requests()
    };
    assert_eq!(requests_after(59), 1);
    assert_eq!(requests_after(60), 0);
}

#[test]
fn only_authoritative_lists_empty_a_pool() {
    let mut builder = TableBuilder::new();
    assert_eq!(builder.build(&links(), NOW).pools[0].freshness, Freshness::Unknown);
    let cached = Freshness::Cached { since: Wall(0) };
    for (discovered, freshness, expected) in [
        (&[2, 1][..], Freshness::Static, &[1, 2][..]),
        (&[3], cached, &[3]),
        (&[], Freshness::Unknown, &[3]),
        (&[], cached, &[3]),
        (&[], Freshness::Static, &[3]),
        (&[4, 4], Freshness::Fresh, &[4]),
        (&[], Freshness::Fresh, &[]),
        (&[5], cached, &[5]),
        (&[], Freshness::Expired, &[]),
    ] {
        builder.update_service("links", &snapshot(discovered, freshness));
        let table = builder.build(&links(), NOW);
        assert_eq!((ports(&table).as_slice(), table.pools[0].freshness), (expected, freshness));
    }
}

#[test]
fn routes_with_same_backends_share_pool_and_budget() {
    let mut builder = TableBuilder::new();
    let two = config(vec![route_to("a.test", None, 1), route_to("b.test", None, 1)]);
    let table = builder.build(&two, NOW);
    assert_eq!(table.pools.len(), 1);
    assert!(Arc::ptr_eq(&table.pools[0].budget, &builder.build(&two, NOW).pools[0].budget));
}
