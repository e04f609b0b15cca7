//! Route precedence, and the state that survives a rebuild.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use seawall_cluster::{Freshness, Instance, Snapshot};
use seawall_policy::{Mono, Outcome, Wall};

use super::*;
use crate::config::Backend;
use crate::files::Files;
use crate::fixture::{self, NOW, port, request};

fn build(builder: &mut TableBuilder, config: &Arc<Config>, now: Mono) -> Table {
    builder.build(config, &Files::default(), now)
}

/// The pool of the route that `request` takes on the default listener.
fn pool_for<'t>(table: &'t Table, request: &Request) -> Option<&'t Pool> {
    table.find(request, "default").map(|index| &*table.pools[table.routes[index].pools[0].0])
}

fn addr(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn route_to(host: &str, path_prefix: Option<&str>, port: u16) -> Route {
    let path_prefix = path_prefix.map(str::to_owned);
    Route { host: host.to_owned(), path_prefix, backends: vec![Backend::at(addr(port))], ..Route::default() }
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
    table.pools[0].members.iter().map(|member| port(member.backend.address())).collect()
}

#[test]
fn most_specific_route_wins() {
    let table = build(
        &mut TableBuilder::default(),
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
        let found = pool_for(
            &table,
            &Request { authority: host.to_owned(), target: path.to_owned(), ..Request::default() },
        )
        .map(|pool| fixture::port(pool.members[0].backend.address()));
        assert_eq!(found, port, "{host}{path}");
    }
}

#[test]
fn unknown_host_has_no_route_without_catch_all() {
    let table = build(&mut TableBuilder::default(), &links(), NOW);
    assert!(pool_for(&table, &request("GET links.localhost/x")).is_some());
    assert!(pool_for(&table, &request("GET localhost/x")).is_none());
}

#[test]
fn host_pattern_accepts_names_addresses_and_wildcards() {
    for good in ["links.localhost", "LINKS", "*.a-b.example.org", "*", "[::1]", "::1", "10.0.0.1", "a_b.test"]
    {
        assert!(HostPattern::parse(good).is_some(), "{good}");
    }
    for bad in [
        "", "*.", "**", "*x.org", "a.*.org", "*.a.*", ".*", "a b", "a..b", ".a", "a:80", "[::1]:80", "ü.org",
        "a/b",
    ] {
        assert_eq!(HostPattern::parse(bad), None, "{bad}");
    }
}

#[test]
fn backend_state_survives_table_rebuild() {
    let mut builder = TableBuilder::default();
    let first = build(&mut builder, &config(vec![route_to("a.test", None, 1)]), NOW);
    let attempt = first.pools[0].members[0].backend.begin(None, NOW);
    let second =
        build(&mut builder, &config(vec![route_to("b.test", None, 1), route_to("c.test", None, 2)]), NOW);
    let backend = &pool_for(&second, &request("GET b.test/")).unwrap().members[0].backend;
    assert_eq!((backend.in_flight(), backend.requests()), (1, 1));
    attempt.end(Outcome::Failed, false, NOW);
    assert_eq!((backend.in_flight(), backend.failures()), (0, 1));
}

#[test]
fn removed_backend_is_retained_for_one_minute() {
    let requests_after = |gone_for: u64| {
        let mut builder = TableBuilder::default();
        builder.update_service("links", &snapshot(&[1], Freshness::Fresh));
        drop(build(&mut builder, &links(), NOW).pools[0].members[0].backend.begin(None, NOW));
        // The backend is removed after an hour without changes.
        let removed_at = NOW + Duration::from_secs(3600);
        builder.update_service("links", &snapshot(&[], Freshness::Fresh));
        assert!(ports(&build(&mut builder, &links(), removed_at)).is_empty());
        let returned_at = removed_at + Duration::from_secs(gone_for);
        assert!(ports(&build(&mut builder, &links(), returned_at)).is_empty());
        builder.update_service("links", &snapshot(&[1], Freshness::Fresh));
        build(&mut builder, &links(), returned_at).pools[0].members[0].backend.requests()
    };
    assert_eq!(requests_after(59), 1);
    assert_eq!(requests_after(60), 0);
}

#[test]
fn only_authoritative_lists_empty_a_pool() {
    let mut builder = TableBuilder::default();
    assert_eq!(build(&mut builder, &links(), NOW).pools[0].freshness, Freshness::Unknown);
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
        let table = build(&mut builder, &links(), NOW);
        assert_eq!((ports(&table).as_slice(), table.pools[0].freshness), (expected, freshness));
    }
}

#[test]
fn routes_with_same_backends_share_pool_and_budget() {
    let mut builder = TableBuilder::default();
    let two = config(vec![route_to("a.test", None, 1), route_to("b.test", None, 1)]);
    let table = build(&mut builder, &two, NOW);
    assert_eq!(table.pools.len(), 1);
    assert!(Arc::ptr_eq(&table.pools[0].budget, &build(&mut builder, &two, NOW).pools[0].budget));
}

#[test]
fn conditions_are_ranked_as_in_the_gateway_api() {
    let routes = [
        "",
        "path_prefix = '/a'",
        "path_prefix = '/a'\nquery = { v = 'b c' }",
        "path_prefix = '/a'\nheaders = { X-Beta = '*' }",
        "path_prefix = '/a'\nheaders = { x-beta = '1', x-team = 'x' }",
        "path_prefix = '/a'\nmethods = ['PUT', 'POST']",
        "path_prefix = '/a/b'",
        "path = '/a/b'",
        "path_prefix = '/café'",
        "path_prefix = '/internal'\nlisteners = ['private']",
    ];
    let route = |(i, keys)| format!("[[route]]\nbackends = ['127.0.0.1:{}']\n{keys}\n", 100 + i);
    let text = routes.iter().enumerate().map(route).collect::<String>()
        + "[[listener]]\nname = 'private'\nlisten = '127.0.0.1:1'";
    let table = fixture::table(&text);
    for (head, expected) in [
        ("GET h/ab", 0),
        ("GET h/a?v=b", 1),
        ("GET h/a?x&v=b+c", 2),
        ("GET h/a/x?%76=b%20c", 2),
        ("GET h/a?v=b+c\nx-beta: 2", 3),
        ("GET h/a\nX-BETA: 1\nx-team: y\nx-team: x", 4),
        ("POST h/a\nx-beta: 1\nx-team: x", 5),
        ("POST h/a/b/", 6),
        ("POST h//a/%62", 7),
        ("GET h/caf%C3%A9/x", 8),
        ("GET h/café", 8),
        ("GET h/internal", 0),
    ] {
        assert_eq!(
            port(pool_for(&table, &request(head)).unwrap().members[0].backend.address()) - 100,
            expected,
            "{head}"
        );
    }
    let private = table.find(&request("GET h/internal"), "private").unwrap();
    assert_eq!(table.routes[private].to_string(), "*/internal");
}

#[test]
fn host_name_becomes_one_member_per_machine() {
    let config = fixture::config("[[route]]\nbackends = [{ address = 'app.test:80', weight = 3 }]");
    let mut builder = TableBuilder::default();
    for (resolved, expected) in [
        (&["10.0.0.1", "10.0.0.2", "fd00::1"][..], "10.0.0.1:80 10.0.0.2:80"),
        (&["fd00::1", "fd00::2"], "[fd00::1]:80 [fd00::2]:80"),
        (&["127.0.0.1", "::1"], "127.0.0.1:80"),
    ] {
        assert!(
            builder
                .update_host("app.test", &resolved.iter().map(|ip| ip.parse().unwrap()).collect::<Vec<_>>())
        );
        let table = build(&mut builder, &config, NOW);
        let members = &table.pools[0].members;
        assert_eq!(
            members.iter().map(|m| m.backend.address().to_string()).collect::<Vec<_>>().join(" "),
            expected
        );
        assert!(
            members.iter().all(|member| member.weight == 3 && member.endpoint.authority == "app.test:80")
        );
    }
}

#[test]
fn registry_supplies_weights_and_zones() {
    let mut instance = snapshot(&[1], Freshness::Fresh).instances[0].clone();
    (instance.weight, instance.meta) = (7, [("zone".to_owned(), "b".to_owned())].into());
    let mut builder = TableBuilder::default();
    builder.update_service("links", &Snapshot { instances: [instance].into(), freshness: Freshness::Fresh });
    let table = build(&mut builder, &links(), NOW);
    assert_eq!((table.pools[0].members[0].weight, table.pools[0].members[0].zone.as_deref()), (7, Some("b")));
}

#[test]
fn connections_and_policy_state_survive_unless_their_settings_change() {
    let mut builder = TableBuilder::default();
    let mut pool = |keys: &str| {
        let config =
            fixture::config(&format!("[pool.p]\nbackends = ['127.0.0.1:1']\nadaptive = {{}}\n{keys}"));
        build(&mut builder, &config, NOW).pools.pop().unwrap()
    };
    let (first, same, retuned, http2) =
        (pool(""), pool(""), pool("algorithm = 'hash'"), pool("protocol = 'http2'"));
    assert!(Arc::ptr_eq(&first, &same));
    assert!(Arc::ptr_eq(&first.members[0].endpoint, &retuned.members[0].endpoint));
    assert!(Arc::ptr_eq(first.adaptive.as_ref().unwrap(), retuned.adaptive.as_ref().unwrap()));
    assert!(!Arc::ptr_eq(&first.members[0].endpoint, &http2.members[0].endpoint));
}

#[test]
fn internal_listener_shares_no_route_with_the_others() {
    let table = fixture::table(
        "listener = [{ name = 'in', listen = '127.0.0.1:9', internal = true }]\n\
         route = [{ host = 'a.test', service = 'public' }, { path_prefix = '/api', service = 'public' }, \
                  { listeners = ['in'], service = 'private' }]",
    );

    for (head, by_default) in
        [("GET a.test/", Some("public")), ("GET 127.0.0.1:9/api", Some("public")), ("GET 127.0.0.1:9/", None)]
    {
        for (listener, expected) in [("default", by_default), ("in", Some("private"))] {
            let found = table.find(&request(head), listener);
            assert_eq!(
                found.and_then(|index| table.routes[index].config.service.as_deref()),
                expected,
                "{head}"
            );
        }
    }
}
