//! Failover tests: what clients see when backends crash, break connections, hang or return errors.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use seawall_balancer::config::ProbeKind;
use seawall_policy::breaker::Trip;
use tokio::time::Instant;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, wait_until};

/// Disables the breakers, for tests of other mechanisms.
fn without_breakers(c: &mut seawall_balancer::Config) {
    c.breaker.trip = vec![Trip::External];
}

/// Sets a timeout only where the test needs one, because a stall can trip it on a backend that responds.
fn time_out_if_hung(c: &mut seawall_balancer::Config, behavior: &Behavior) {
    if *behavior == Behavior::Hang {
        c.try_timeout = Duration::from_secs(2);
    }
}

#[test]
fn killing_one_of_two_backends_fails_no_request() {
    let (first, second) = (Backend::start(Behavior::Respond), Backend::start(Behavior::Respond));
    let fixture = Fixture::with(&[&first, &second]);
    let mut pair = [first, second];
    let (stop, completed) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|s| {
        for i in 0..8 {
            let (fixture, stop, completed) = (&fixture, &stop, &completed);
            s.spawn(move || {
                let mut client = fixture.client();
                while !stop.load(Ordering::SeqCst) {
                    let response = match i % 2 {
                        0 => client.get("/"),
                        _ => client.call("POST", "/", "Idempotency-Key: k\r\n", b"body"),
                    };
                    let response = response.unwrap();
                    assert_eq!(response.status, 200, "{}", response.text());
                    completed.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        // Each backend is killed and restarted twice, never both at once.
        for round in 0..4 {
            let victim = &mut pair[round % 2];
            let threshold = completed.load(Ordering::SeqCst) + 200;
            wait_until("the backend gets traffic", || {
                completed.load(Ordering::SeqCst) > threshold && victim.requests() > 0
            });
            let addr = victim.addr;
            victim.kill();
            let threshold = completed.load(Ordering::SeqCst) + 200;
            wait_until("the other backend serves", || completed.load(Ordering::SeqCst) > threshold);
            *victim = Backend::start_at(addr, Behavior::Respond);
            fixture.wait_for_pools("the backend is eligible again", |pools| {
                pools[0].backends.iter().all(|b| b.health == "up" && b.ejected_until_ms.is_none())
            });
        }
        stop.store(true, Ordering::SeqCst);
    });
    wait_until("no request is in flight", || fixture.in_flight() == 0);
}

#[test]
fn delivered_post_without_key_is_not_retried() {
    for (behavior, status, code) in [
        (Behavior::Close, 502, Some("bad_gateway")),
        (Behavior::Hang, 504, Some("upstream_timeout")),
        (Behavior::Unavailable, 503, None),
    ] {
        let (first, second) = (Backend::start(behavior.clone()), Backend::start(behavior.clone()));
        let fixture = Fixture::configured(&[&first, &second], |c| {
            without_breakers(c);
            time_out_if_hung(c, &behavior);
        });
        for body in [&b""[..], b"body"] {
            let response = fixture.client().call("POST", "/", "", body).unwrap();
            assert_eq!(response.status, status, "{behavior:?}");
            match code {
                Some(code) => assert_eq!(response.error_code(), code),
                None => assert_eq!(response.text(), "theirs", "the backend's own response is forwarded"),
            }
        }
        assert_eq!(first.requests() + second.requests(), 2, "{behavior:?}");
    }
}

#[test]
fn post_without_key_is_not_retried_on_reused_connection() {
    for body in [&b""[..], b"body"] {
        let (backend, fixture) = Fixture::single(Behavior::Respond);
        assert_eq!(fixture.get("/").status, 200);
        backend.set_behavior(Behavior::Close);
        let response = fixture.client().call("POST", "/", "", body).unwrap();
        assert_eq!((response.status, response.error_code().as_str()), (502, "bad_gateway"));
        assert_eq!(backend.requests(), 2, "the GET, and the POST once, with {} bytes", body.len());
    }
}

#[test]
fn connection_failure_is_retried_for_any_method() {
    let (mut first, second) = (Backend::start(Behavior::Respond), Backend::start(Behavior::Respond));
    let fixture = Fixture::with(&[&first, &second]);
    first.kill();
    for _ in 0..20 {
        let response = fixture.client().call("POST", "/", "", b"body").unwrap();
        assert_eq!((response.status, response.text()), (200, second.addr.port().to_string().as_str()));
    }
    assert_eq!(second.requests(), 20);
    wait_until("the dead backend is excluded", || fixture.backend_status(&first).why_not.is_some());
}

#[test]
fn failed_get_is_retried_on_healthy_backend() {
    for behavior in [
        Behavior::Close,
        Behavior::Reset,
        Behavior::Hang,
        Behavior::BadGateway,
        Behavior::Unavailable,
        Behavior::Truncated(100),
    ] {
        let (bad, good) = (Backend::start(behavior.clone()), Backend::start(Behavior::Respond));
        let fixture = Fixture::configured(&[&bad, &good], |c| {
            without_breakers(c);
            time_out_if_hung(c, &behavior);
        });
        let mut client = fixture.client();
        for n in 0.. {
            let response = client.get("/").unwrap();
            assert_eq!(
                (response.status, response.text()),
                (200, good.addr.port().to_string().as_str()),
                "{behavior:?}"
            );
            if bad.requests() >= 2 {
                break;
            }
            assert!(n < 100, "the {behavior:?} backend was never selected");
        }
        assert!(fixture.backend_status(&bad).failures >= 2, "{behavior:?}");
    }
}

#[test]
fn truncated_response_is_truncated_for_the_client() {
    let (backend, fixture) = Fixture::single(Behavior::Truncated(1_000_000));
    let error = fixture.client().get("/").unwrap_err();
    assert!(matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset), "{error}");
    wait_until("the broken response is counted", || {
        fixture.metrics().contains("requests_total{outcome=\"Broken\"} 1")
    });
    assert_eq!((fixture.in_flight(), fixture.backend_status(&backend).failures), (0, 1));
}

#[test]
fn retries_stay_within_budget_when_all_backends_fail() {
    let backends = [Behavior::BadGateway, Behavior::BadGateway, Behavior::BadGateway].map(Backend::start);
    let started = Instant::now();
    let fixture = Fixture::configured(&backends.each_ref(), without_breakers);
    std::thread::scope(|s| {
        for _ in 0..8 {
            s.spawn(|| {
                let mut client = fixture.client();
                for _ in 0..250 {
                    let response = client.get("/").unwrap();
                    assert_eq!((response.status, response.text()), (502, "theirs"));
                }
            });
        }
    });
    let attempts: usize = backends.each_ref().map(Backend::requests).iter().sum();
    // One attempt per request, 20 % for retries, and the floor: 10 retries/s, of which a 10 s window can be
    // spent at once.
    let windows = started.elapsed().as_secs() as usize / 10 + 2;
    assert!((2_000..=2_400 + windows.max(3) * 100).contains(&attempts), "{attempts}");
    assert!(fixture.metrics().contains("retry_budget_exhausted_total"));
}

#[test]
fn returns_502_when_no_backend_is_reachable() {
    let mut backend = Backend::start(Behavior::Respond);
    let fixture = Fixture::configured(&[&backend], |c| {
        c.probe.kind = ProbeKind::Auto;
        c.retry.backoff.base = Duration::from_millis(1);
    });
    assert_eq!(fixture.get("/").status, 200);
    backend.kill();
    let response = fixture.get("/");
    assert_eq!((response.status, response.error_code().as_str()), (502, "bad_gateway"));
    assert_eq!(response.header("content-type"), Some("application/json"));
}
