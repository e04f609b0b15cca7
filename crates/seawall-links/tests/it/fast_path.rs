//! Table-driven tests of the redirect fast path, without sockets.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Method};
use seawall_links::degradation::Capability;
use seawall_links::redirect::Redirects;
use seawall_links::resolution::Resolution;
use seawall_links::service::{Service, ShortenRequest};
use seawall_net::exchange::{Exchange, Head, InlineResponse, Next};
use seawall_net::host::Host;
use seawall_policy::Mono;
use seawall_policy::deadline::Deadline;
use seawall_policy::retry::Attempt;
use seawall_testkit::wait::eventually;
use tempfile::{TempDir, tempdir};

use crate::support::{config, files, host, host_with_stopped_clock, stopped_clock};

const URL: &str = "https://example.org/";

/// A service with the links `abc` (cached) and `gone` (deleted).
async fn service(data: &TempDir) -> Arc<Service> {
    let host = host_with_stopped_clock();
    let service = seawall_links::open(&config(), &host, files(data.path(), &host.clock, 1)).await.unwrap();
    service.degradation.mark_started();
    for alias in ["abc", "gone"] {
        let request = ShortenRequest { url: URL, alias: Some(alias), key: None, ..Default::default() };
        service.shorten(request, deadline(&service)).await.unwrap();
    }
    service
        .delete(&service.domains.id("gone", None).unwrap(), &Default::default(), deadline(&service))
        .await
        .unwrap();
    service
}

fn deadline(service: &Service) -> Deadline {
    Deadline::after(service.clock.now(), Duration::from_secs(20))
}

/// Runs the fast path. Returns its response, or `None` if it passes the request to the router.
fn decide(redirects: &Redirects, method: &Method, path: &str, now: Mono) -> Option<(u16, InlineResponse)> {
    let headers = HeaderMap::new();
    let peer = ([127, 0, 0, 1], 1).into();
    let head = Head {
        method,
        path,
        query: None,
        host: "x",
        headers: &headers,
        peer,
        attempt: Attempt::FIRST,
        deadline: now,
    };
    let mut out = InlineResponse::default();
    match redirects.on_head(&head, now, &mut out) {
        Next::Replied => Some((out.status.as_u16(), out)),
        Next::General => None,
        Next::Forward(..) | Next::Refuse(_) | Next::Upgrade(_) => {
            panic!("the fast path never forwards, rejects or upgrades")
        }
    }
}

#[tokio::test]
async fn cache_hits_are_served_and_rest_goes_to_router() {
    let data = tempdir().unwrap();
    let service = service(&data).await;
    assert!(service.resolve("never").await.is_ok());
    let redirects = Redirects::new(service.clone(), Duration::ZERO, None);
    let now = service.clock.now();
    for (method, path, status) in [
        (Method::GET, "/abc", Some(302)),
        (Method::HEAD, "/abc", Some(302)),
        (Method::GET, "/gone", Some(410)),
        (Method::GET, "/never", Some(404)),
        (Method::GET, "/unasked", None),
        (Method::POST, "/abc", None),
        (Method::DELETE, "/abc", None),
        (Method::GET, "/", None),
        (Method::GET, "/ab%63", None),
        (Method::GET, "/abc/", None),
        (Method::GET, "/abc/x", None),
        (Method::GET, "/api/v1/links", None),
        (Method::GET, "*", None),
        (Method::GET, "/panic-now", None),
    ] {
        let actual = decide(&redirects, &method, path, now).map(|(status, _)| status);
        assert_eq!(actual, status, "{method} {path}");
    }
    let (_, out) = decide(&redirects, &Method::GET, "/abc", now).unwrap();
    assert_eq!(out.headers["location"], URL);
    assert_eq!(out.headers["cache-control"], "private, max-age=0, no-store");
}

#[tokio::test]
async fn cache_entry_expires_after_five_minutes() {
    let data = tempdir().unwrap();
    let service = service(&data).await;
    let now = service.clock.now();
    assert!(service.cache.get("abc", now + Duration::from_secs(290)).is_some());
    assert!(service.cache.get("abc", now + Duration::from_secs(301)).is_none());
}

#[tokio::test]
async fn cache_is_bypassed_without_change_stream() {
    let data = tempdir().unwrap();
    let service = service(&data).await;
    let redirects = Redirects::new(service.clone(), Duration::ZERO, None);
    let now = service.clock.now();
    service.degradation.mark_lost(Capability::ChangeStream, 0);
    assert!(decide(&redirects, &Method::GET, "/abc", now).is_none());
    service.degradation.mark_restored(Capability::ChangeStream, 0);
    assert!(decide(&redirects, &Method::GET, "/abc", now).is_some());
}

#[tokio::test]
async fn link_deleted_during_a_freeze_is_not_served_from_the_cache() {
    let data = tempdir().unwrap();
    let other = service(&data).await;
    let clock = stopped_clock();
    let host = Host { clock: clock.clone(), ..host() };
    let frozen = seawall_links::open(&config(), &host, files(data.path(), &host.clock, 2)).await.unwrap();
    let cached = || frozen.resolve_cached("abc", frozen.clock.now());
    frozen.resolve("abc").await.unwrap();
    eventually("the link is cached", async || cached().is_some()).await;

    // Joining the thread blocks this test's runtime, and with it the cache's follower.
    let delete = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let id = other.domains.id("abc", None).unwrap();
        runtime.block_on(other.delete(&id, &Default::default(), deadline(&other))).unwrap();
    });
    delete.join().unwrap();
    clock.advance_monotonic(Duration::from_secs(36));

    assert_eq!(cached(), None);
    assert_eq!(frozen.resolve("abc").await.unwrap().resolution, Resolution::Deleted);
    eventually("the cache is trusted again", async || cached() == Some(Resolution::Deleted)).await;
}
