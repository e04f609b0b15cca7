//! Spikes and the log of failed requests, through the router with a fake clock.

use std::sync::atomic::AtomicUsize;

use seawall_net::telemetry::Scope;
use seawall_proxy::Session;
use seawall_proxy::handler::Error;
use tracing::{Dispatch, Event, Level, Metadata, Subscriber, span};

use super::*;
use crate::fixture::{self, NOW, client, request};

const HEAVY: &str = "203.0.113.1";

struct Site {
    router: Router,
    scope: Scope,
    now: Mono,
}

impl Site {
    fn new() -> Site {
        let (balancer, scope) = fixture::balancer(
            "in_flight_max = 40\nspike = { rate = '1/h', burst = 6 }\npool.app.backends = ['127.0.0.1:1']\nroute = [
                { host = 'plain', pool = 'app' },
                { host = 'own', pool = 'app', rate = { rate = '1/h', burst = 20 } },
                { host = 'shared', pool = 'app', rate = { rate = '1/h', burst = 20, keys_max = 0 } },
            ]",
        );
        Site { router: Router::new(balancer, 7), scope, now: NOW }
    }

    fn send(&self, host: &str, ip: &str) -> Option<RequestSession> {
        match self.router.on_request(&mut request(&format!("GET {host}/")), &client(ip), false, self.now) {
            Decision::Forward(session, _) => Some(session),
            _ => None,
        }
    }

    fn admitted_of_30(&self, host: &str, ip: &str) -> usize {
        (0..30).filter_map(|_| self.send(host, ip)).count()
    }

    /// Lets time pass with this many requests per second, which count although they have no route.
    fn run(&mut self, seconds: u32, rate: u32) {
        for _ in 0..seconds {
            (0..rate).for_each(|_| drop(self.send("unknown", HEAVY)));
            self.now = self.now + Duration::from_secs(1);
            self.router.on_queue_wait(Duration::ZERO);
            self.router.view().balancer.observe_traffic(7, self.now, Wall(0));
        }
    }

    fn occupy(&self) -> Vec<RequestSession> {
        (0..10).map(|_| self.send("plain", "127.0.0.1").unwrap()).collect()
    }
}

#[test]
fn clients_are_limited_only_during_a_spike_and_while_busy() {
    let mut site = Site::new();
    site.run(200, 1);
    let busy = site.occupy();
    assert_eq!(site.admitted_of_30("plain", HEAVY), 30, "busy without a spike");
    drop(busy);

    site.run(60, 150);
    assert!(site.scope.encode().contains("spike_active 1"));
    assert_eq!(site.admitted_of_30("plain", HEAVY), 30, "a spike that the backends keep up with");
    assert_eq!(site.admitted_of_30("own", HEAVY), 20);

    let _busy = site.occupy();
    for (host, ip, admitted) in [
        ("plain", HEAVY, 0),
        ("plain", "203.0.113.2", 6),
        ("plain", "127.0.0.1", 30),
        ("own", "203.0.113.3", 10),
        ("shared", "203.0.113.4", 6),
    ] {
        assert_eq!(site.admitted_of_30(host, ip), admitted, "{host} {ip}");
    }

    site.run(400, 1);
    assert!(site.scope.encode().contains("spike_active 0"));
    assert_eq!(site.admitted_of_30("plain", HEAVY), 30);
}

struct WarningCounter(Arc<AtomicUsize>);

impl Subscriber for WarningCounter {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }
    fn event(&self, _: &Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[test]
fn failed_requests_are_logged_once_per_interval() {
    let warnings = Arc::new(AtomicUsize::new(0));
    // With a single subscriber, `tracing` lets another test's thread disable a log line for all threads.
    let _second = Dispatch::new(WarningCounter(Arc::default()));
    let _guard = tracing::subscriber::set_default(WarningCounter(warnings.clone()));
    let mut site = Site::new();
    for expected in 1..=2 {
        for _ in 0..10 {
            assert_eq!(site.send("plain", HEAVY).unwrap().give_up(&Error::Deadline, site.now).status, 504);
        }
        assert_eq!(warnings.load(Ordering::Relaxed), expected);
        site.run(5, 0);
    }
}
