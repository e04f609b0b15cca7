//! Restarts, crashes and multiple processes: links persist and codes never repeat.

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use seawall_links::Config;
use seawall_links::service::ShortenRequest;
use seawall_net::host::{End, Failpoints, Host, chain};
use seawall_net::listener_config::ListenerConfig;
use seawall_policy::deadline::Deadline;
use seawall_testkit::wait::eventually;
use tempfile::tempdir;

use crate::client::{call, create_code, get, shorten};
use crate::support::{config, files, host, open_service, start, start_fresh, start_with, try_start};

#[tokio::test]
async fn links_survive_restarts_and_codes_stay_unique() {
    let data = tempdir().unwrap();
    let mut links = Vec::new();
    for incarnation in 0..3 {
        // With blocks of ten, every run ends partway through one.
        let p = start_with(Config { block_size: 10, ..config() }, data.path()).await;
        for i in 0..13 {
            let url = format!("https://example.org/{incarnation}/{i}");
            links.push((create_code(p.addr, &url).await, url));
        }
        for (code, url) in &links {
            assert_eq!(get(p.addr, &format!("/{code}")).await.header("location"), Some(url.as_str()));
        }
        p.stop().await;
    }
    let distinct: HashSet<_> = links.iter().map(|(code, _)| code).collect();
    assert_eq!(distinct.len(), 39);
}

#[tokio::test]
async fn two_processes_share_links_and_never_reuse_codes() {
    for shards in [1, 4] {
        let data = tempdir().unwrap();
        let config = Config { shards, block_size: 5, ..config() };
        let (a, b) = (start_with(config.clone(), data.path()).await, start_with(config, data.path()).await);
        let create_links = async |addr| {
            let mut codes = Vec::new();
            for i in 0..40 {
                codes.push(create_code(addr, &format!("https://example.org/{i}")).await);
            }
            codes
        };
        let (from_a, from_b) = tokio::join!(create_links(a.addr), create_links(b.addr));
        for (code, other) in from_a.iter().map(|c| (c, b.addr)).chain(from_b.iter().map(|c| (c, a.addr))) {
            assert_eq!(get(other, &format!("/{code}")).await.status, 302);
        }
        let distinct: HashSet<_> = from_a.iter().chain(&from_b).collect();
        assert_eq!(distinct.len(), 80);
        a.stop().await;
        b.stop().await;
    }
}

#[tokio::test]
async fn delete_invalidates_other_process_cache() {
    let data = tempdir().unwrap();
    let (a, b) = (start(data.path()).await, start(data.path()).await);
    let code = create_code(a.addr, "https://example.org/").await;
    let path = format!("/{code}");
    for _ in 0..2 {
        assert_eq!(get(b.addr, &path).await.status, 302);
    }
    assert_eq!(call(a.addr, "DELETE", &format!("/api/v1/links/{code}"), "", "").await.status, 204);
    assert_eq!(get(a.addr, &path).await.status, 410, "its own delete is visible at once");
    eventually("the deletion", async || get(b.addr, &path).await.status == 410).await;
    a.stop().await;
    b.stop().await;
}

#[tokio::test]
async fn replayed_create_does_not_restore_deleted_link() {
    let create = async |addr| {
        let response =
            call(addr, "POST", "/api/v1/links", "Idempotency-Key: k\r\n", r#"{"url":"https://x.org/"}"#)
                .await;
        assert_eq!(response.status, 201, "{response:?}");
        response.json()["code"].as_str().unwrap().to_owned()
    };
    let (data, p) = start_fresh(config()).await;
    let code = create(p.addr).await;
    assert_eq!(call(p.addr, "DELETE", &format!("/api/v1/links/{code}"), "", "").await.status, 204);
    p.stop().await;
    // This process starts after the delete, so it never receives the change event.
    let q = start(data.path()).await;
    assert_eq!(create(q.addr).await, code);
    assert_eq!(get(q.addr, &format!("/{code}")).await.status, 410);
    q.stop().await;
}

#[tokio::test]
async fn new_alias_invalidates_other_process_negative_entry() {
    let data = tempdir().unwrap();
    let (a, b) = (start(data.path()).await, start(data.path()).await);
    assert_eq!(get(b.addr, "/launch").await.status, 404);
    let body = r#"{"url":"https://example.org/","alias":"launch"}"#;
    assert_eq!(shorten(a.addr, body).await.status, 201);
    // Without the change event this would take the negative entry's 10 s TTL.
    eventually("the alias", async || get(b.addr, "/launch").await.status == 302).await;
    a.stop().await;
    b.stop().await;
}

#[tokio::test]
async fn restart_after_panic_keeps_socket_and_links() {
    let data = tempdir().unwrap();
    let first = host();
    let with_failpoint = Host { plants: Failpoints::new(&["panic".to_owned()]).unwrap(), ..first.clone() };
    let files = files(data.path(), &first.clock, 1);
    let p = try_start(config(), with_failpoint, files.clone(), data.path()).await.unwrap();
    let code = create_code(p.addr, "https://example.org/").await;
    get(p.addr, "/panic-now").await;
    let End::Panicked { task, .. } = p.running.ended().await else { panic!("expected a panic") };
    assert_eq!(task, "failpoint");

    // Like the supervisor: keep the process-wide resources, with a new task set.
    let restarted = Host { tasks: host().tasks, ..first };
    p.host.tasks.stop(Duration::ZERO);
    let q = try_start(config(), restarted, files, data.path()).await.unwrap();
    assert_eq!(q.addr, p.addr);
    eventually("the link", async || get(q.addr, &format!("/{code}")).await.status == 302).await;
    get(q.addr, "/panic-now").await;
    assert!(q.running.state.borrow().is_ready(), "no panic without the failpoint");
    q.stop().await;
}

/// Needs two threads: the port's owner must be able to respond while it is probed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_errors_suggest_a_fix() {
    let (data, p) = start_fresh(config()).await;
    let startup_error = async |config, store: &Path| {
        let host = host();
        let files = files(store, &host.clock, 1);
        chain(&try_start(config, host, files, data.path()).await.err().unwrap())
    };
    let taken = Config { listener: ListenerConfig { listen: p.addr, ..config().listener }, ..config() };
    let message = startup_error(taken, data.path()).await;
    assert!(message.contains("links.listen") && message.contains("another seawall"), "{message}");

    let message = startup_error(Config { shards: 2, ..config() }, data.path()).await;
    assert!(message.contains("set the number back to 1"), "{message}");
    p.stop().await;

    let file = data.path().join("a-file");
    std::fs::write(&file, "").unwrap();
    let message = startup_error(config(), &file).await;
    assert!(message.contains("--data"), "{message}");
}

#[tokio::test]
async fn concurrent_creates_share_blocks_and_get_unique_codes() {
    let data = tempdir().unwrap();
    let config = Config { shards: 3, block_size: 50, ..config() };
    let service = open_service(&config, data.path()).await;
    let mut creates = tokio::task::JoinSet::new();
    for i in 0..400 {
        let service = service.clone();
        creates.spawn(async move {
            let (url, key) = (format!("https://example.org/{i}"), format!("key {i}"));
            let request = ShortenRequest {
                url: &url,
                alias: None,
                key: (i % 2 == 0).then_some(&key),
                ..Default::default()
            };
            let deadline = Deadline::after(service.clock.now(), Duration::from_secs(20));
            service.shorten(request, deadline).await.unwrap().link.id.code
        });
    }
    let names: HashSet<_> = creates.join_all().await.into_iter().collect();
    assert_eq!(names.len(), 400);
    let leases = service.metrics.block_leases.get();
    assert!((8..=30).contains(&leases), "{leases} blocks of 50 leased for 400 codes");
}
