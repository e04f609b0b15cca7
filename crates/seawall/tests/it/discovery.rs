//! Tests the discovery client against a real registry that is running, killed, or never reachable.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use seawall_cluster::discovery::{Config, WhenUnreachable};
use seawall_cluster::{Discovery, Freshness, Registration, Settings, Snapshot};
use seawall_net::host::Host;
use seawall_testkit::tls::Authority;
use tokio::time::timeout;

use crate::harness::{HANG, Site, assert_contains, eventually, http_get, request};

fn host() -> Host {
    Host { seed: 7, ..seawall_testkit::host("test") }
}

fn settings(registry: SocketAddr, cache_dir: &Path, change: impl FnOnce(&mut Config)) -> Settings {
    let mut config = Config { registry: vec![registry], ..Config::default() };
    change(&mut config);
    Settings { config, token: None, cache_dir: cache_dir.to_owned() }
}

fn start_client(site: &Site, host: &Host) -> Discovery {
    Discovery::start(settings(site.registry, &site.dir.join("cache"), |_| {}), host)
}

fn is_cached(snapshot: &Snapshot) -> bool {
    matches!(snapshot.freshness, Freshness::Cached { .. })
}

fn has_one_fresh_instance(snapshot: &Snapshot) -> bool {
    snapshot.freshness == Freshness::Fresh && snapshot.instances.len() == 1
}

fn registration(id: &str, port: u16) -> Registration {
    Registration {
        service: "web".into(),
        id: id.into(),
        addr: SocketAddr::from(([127, 0, 0, 1], port)),
        tags: vec!["v1".into()],
        meta: BTreeMap::from([("zone".into(), "a".into())]),
        ttl: Duration::from_secs(2),
    }
}

async fn wait_until(
    watch: &mut tokio::sync::watch::Receiver<Snapshot>,
    description: &str,
    condition: impl Fn(&Snapshot) -> bool,
) -> Snapshot {
    if let Ok(snapshot) = timeout(HANG, watch.wait_for(condition)).await {
        return snapshot.unwrap().clone();
    }
    panic!("timed out waiting until {description}; last snapshot: {:?}", *watch.borrow())
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_tracks_instances_and_survives_registry_restart() {
    let site = Site::temporary();
    let mut up = tokio::task::block_in_place(|| {
        std::thread::scope(|s| s.spawn(|| site.start(&["registry"])).join().unwrap())
    });

    let watcher = host();
    let discovery = start_client(&site, &watcher);
    let mut web = discovery.watch("web");
    let empty = wait_until(&mut web, "the registry responds", |s| s.freshness == Freshness::Fresh).await;
    assert!(empty.instances.is_empty(), "the service is known to have no instances");

    let (one, two) = (host(), host());
    // This one must stay passing even if the test's process stalls.
    let survivor = Registration { ttl: Duration::from_secs(10), ..registration("web-1", 7001) };
    start_client(&site, &one).register(survivor);
    start_client(&site, &two).register(registration("web-2", 7002));
    let both = wait_until(&mut web, "both instances are listed", |s| s.instances.len() == 2).await;
    assert_eq!(both.instances[0].id, "web-1");
    assert_eq!((both.instances[1].addr.port(), both.instances[1].meta["zone"].as_str()), (7002, "a"));

    // A graceful shutdown deregisters at once, long before the TTL.
    two.tasks.stop(Duration::from_secs(2));
    wait_until(&mut web, "one has left", |s| s.instances.len() == 1).await;

    // When the registry dies, the list is kept and marked as cached.
    up.process.kill().unwrap();
    let cached = wait_until(&mut web, "the list is marked as cached", is_cached).await;
    assert_eq!(cached.instances.len(), 1);

    // A process that starts now reads the list from disk.
    let new_host = host();
    let mut cold = start_client(&site, &new_host).watch("web");
    let found = wait_until(&mut cold, "the cache file is read", is_cached).await;
    assert_eq!(found.instances.len(), 1);

    // The registry restarts with its data: the surviving instance keeps passing and the list is fresh again.
    drop(up);
    let mut restarted = tokio::task::block_in_place(|| site.up(&["registry"]));
    let recovered = wait_until(&mut web, "the list is fresh again", has_one_fresh_instance).await;
    assert_eq!(recovered.instances[0].id, "web-1");
    restarted.process.kill().unwrap();
}

#[tokio::test]
async fn without_registry_or_cache_services_are_static_or_unknown() {
    let dir = tempfile::tempdir().unwrap();
    let unreachable = Site::new(dir.path()).registry;
    let fixed = settings(unreachable, dir.path(), |c| {
        c.fixed.insert("web".into(), vec![SocketAddr::from(([127, 0, 0, 1], 9))]);
    });
    let host = host();
    let discovery = Discovery::start(fixed, &host);
    let web = discovery.watch("web").borrow().clone();
    assert_eq!((web.freshness, web.instances[0].addr.port()), (Freshness::Static, 9));
    assert_eq!(discovery.watch("other").borrow().freshness, Freshness::Unknown);
}

#[tokio::test(flavor = "multi_thread")]
async fn fail_closed_drops_expired_list_and_fail_open_keeps_it() {
    let dir = tempfile::tempdir().unwrap();
    let unreachable = Site::new(dir.path()).registry;
    let cache = dir.path().join("cache");
    fs::create_dir(&cache).unwrap();
    let instance = r#"{"id":"web-1","addr":"127.0.0.1:7001","weight":1,"tags":[],"meta":{}}"#;
    let cached = format!(r#"{{"format":1,"since":0,"instances":[{instance}]}}"#);
    fs::write(cache.join("discovery-web.json"), cached).unwrap();
    let host = host();
    let watch = |mode| {
        Discovery::start(settings(unreachable, &cache, |c| c.when_unreachable = mode), &host).watch("web")
    };
    let mut closed = watch(WhenUnreachable::FailClosed);
    let mut open = watch(WhenUnreachable::FailOpen);
    wait_until(&mut open, "the old list is kept", |s| s.instances.len() == 1).await;
    wait_until(&mut closed, "the old list was read", |s| {
        s.instances.len() == 1 || s.freshness == Freshness::Expired
    })
    .await;
    wait_until(&mut closed, "the old list is dropped", |s| {
        s.freshness == Freshness::Expired && s.instances.is_empty()
    })
    .await;
    assert_eq!(open.borrow().instances.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn instance_registers_again_after_registry_loses_its_data() {
    let site = Site::temporary();
    let start = || tokio::task::block_in_place(|| site.up(&["registry"]));
    let mut up = start();
    let (member, watcher) = (host(), host());
    start_client(&site, &member).register(registration("web-1", 7001));
    let mut web = start_client(&site, &watcher).watch("web");
    wait_until(&mut web, "the instance is registered", |s| s.instances.len() == 1).await;

    up.process.kill().unwrap();
    wait_until(&mut web, "the list is marked as cached", is_cached).await;
    drop(up);
    fs::remove_dir_all(site.dir.join("data")).unwrap();
    let mut restarted = start();
    wait_until(&mut web, "the instance is registered again", has_one_fresh_instance).await;
    restarted.process.kill().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn key_watch_follows_its_prefix_and_keeps_the_keys_without_a_registry() {
    let site = Site::temporary();
    let mut up = std::thread::scope(|s| s.spawn(|| site.start(&["registry"])).join().unwrap());
    let discovery = start_client(&site, &host());
    let (mut keys, mut web) = (discovery.watch_keys("a b/"), discovery.watch("web"));
    for (method, key, expected) in
        [("PUT", "other", 0), ("PUT", "a%20b/1", 1), ("PUT", "a%20b/2", 2), ("DELETE", "a%20b/1", 1)]
    {
        assert_eq!(request(site.registry, method, &format!("/v1/kv/{key}"), "x", &[], b"\xff").status, 200);
        let has_all = keys.wait_for(|keys| keys.as_ref().is_some_and(|keys| keys.len() == expected));
        timeout(HANG, has_all).await.unwrap().unwrap();
    }
    wait_until(&mut web, "the registry responds", |s| s.freshness == Freshness::Fresh).await;
    up.process.kill().unwrap();
    wait_until(&mut web, "the list is marked as cached", is_cached).await;
    assert_eq!(keys.borrow().as_deref(), Some(&BTreeMap::from([("a b/2".to_owned(), vec![0xff])])));
}

#[test]
fn process_with_another_store_stays_out_of_the_service() {
    let site = Site::temporary();
    let sites = ["a", "b"].map(|name| Site { links: Site::temporary().links, ..site.in_subdirectory(name) });
    let mut processes = sites.each_ref().map(|site| site.start(&["links"]));
    // Both learn of the registry at the same time.
    let _registry = site.start(&["registry"]);
    let is_refused = |i: usize| http_get(sites[i].links, "/-/ready").text().contains("check store.url");
    let is_only_instance = |i: usize| {
        let all = http_get(site.registry, "/v1/health/service/links").json();
        all[0]["Service"]["Port"] == sites[i].links.port() && all[1].is_null()
    };
    eventually("one process has withdrawn", || (0..2).any(|i| is_refused(i) && is_only_instance(1 - i)));
    let refused = usize::from(is_refused(1));
    assert_eq!(http_get(sites[refused].links, "/-/ready").status, 503);
    eventually("the refusal is logged", || processes[refused].log().contains("different store"));
    assert_contains(&processes[refused].log(), &[&sites[1 - refused].links.to_string()]);

    processes[1 - refused].process.terminate().unwrap();
    eventually("the other one has joined", || !is_refused(refused) && is_only_instance(refused));
}

#[test]
fn host_names_work_for_static_and_advertised_addresses() {
    let site = Site::temporary();
    let fixed = format!("discovery.static.links=['localhost:{}']", site.links.port());
    let _up = site.start(&["balancer", "links", "--set", &fixed]);
    site.wait_until_routed();

    let _registry =
        site.in_subdirectory("registry").start(&["registry", "--set", "registry.advertise=localhost"]);
    let service = format!(r#"{{"Name":"feed","Port":{}}}"#, site.feed.port());
    let registered =
        request(site.registry, "PUT", "/v1/agent/service/register", "x", &[], service.as_bytes());
    assert_eq!(registered.status, 200);
    eventually("the balancer has the instance", || {
        http_get(site.admin, "/backends").text().contains(&site.feed.to_string())
    });
}

#[test]
fn refused_certificate_is_logged_with_its_cause() {
    let site = Site::temporary();
    let up = |system: &str| {
        let (site, ca) = (site.in_subdirectory(system), Authority::new());
        let tls = seawall_testkit::node::files(&ca);
        let set = format!(
            "tls={{cert_file={:?},key_file={:?},ca_file={:?}}}",
            tls.cert_file, tls.key_file, tls.ca_file
        );
        (site.up(&[system, "--set", &set]), ca)
    };
    let (_registry, (links, _ca)) = (up("registry"), up("links"));
    eventually("the cause is logged", || links.log().contains("the certificate is from an unknown CA"));
}

#[test]
fn registry_outage_is_logged_once_however_many_requests_fail() {
    let site = Site::temporary();
    // It watches each of the default routes' services.
    let balancer = site.up(&["balancer"]);
    eventually("the outage is logged", || balancer.log().contains("registry unreachable"));
    let _registry = site.in_subdirectory("registry").start(&["registry"]);
    eventually("its end is logged", || balancer.log().contains("registry reachable again"));
    let log = balancer.log();
    let outage = log.split("registry reachable again").next().unwrap();
    assert_eq!(outage.lines().filter(|line| line.contains("retrying")).count(), 1, "{log}");
}
