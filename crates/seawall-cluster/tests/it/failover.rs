//! Failover between registries when the first one is dead.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seawall_cluster::discovery::Config;
use seawall_cluster::{Discovery, Freshness, Registration, Settings};
use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use seawall_testkit::wait::HANG;
use tokio::time::{sleep, timeout};

/// [`FakeRegistry`] responds with 503 to a registration with this id.
const REJECTED_ID: &str = "rejected-1";

/// Responds with no instances and index 7, and holds blocking queries on that index forever.
struct FakeRegistry {
    addr: SocketAddr,
    requests: Arc<Mutex<Vec<String>>>,
}

impl FakeRegistry {
    fn start() -> FakeRegistry {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (addr, requests) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let all = requests.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let all = all.clone();
                std::thread::spawn(move || serve(stream.unwrap(), &all));
            }
        });
        FakeRegistry { addr, requests }
    }

    async fn wait_for_request(&self, part: &str) {
        let was_received = || self.requests.lock().unwrap().iter().any(|line| line.contains(part));
        let waited = timeout(HANG, async {
            while !was_received() {
                sleep(Duration::from_millis(5)).await;
            }
        });
        assert!(
            waited.await.is_ok(),
            "no request contained {part}; the last was {:?}",
            self.requests.lock().unwrap().last()
        );
    }
}

fn serve(mut stream: TcpStream, requests: &Mutex<Vec<String>>) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    loop {
        let mut head = Vec::new();
        let mut line = String::new();
        while reader.read_line(&mut line).is_ok_and(|n| n > 2) {
            head.push(std::mem::take(&mut line).to_ascii_lowercase());
        }
        let Some(first) = head.first() else { return };
        requests.lock().unwrap().push(first.clone());
        let length = head.iter().find_map(|l| l.strip_prefix("content-length:"));
        let mut body = vec![0; length.map_or(0, |n| n.trim().parse().unwrap())];
        reader.read_exact(&mut body).unwrap();
        if first.contains("index=7") {
            std::thread::park();
        }
        if String::from_utf8_lossy(&body).contains(REJECTED_ID) {
            stream.write_all(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n").unwrap();
            continue;
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\nx-consul-index: 7\r\ncontent-length: 2\r\n\r\n[]").unwrap();
    }
}

fn registration(id: &str) -> Registration {
    let addr = SocketAddr::from(([127, 0, 0, 1], 1));
    Registration { id: id.into(), ..Registration::new("web", addr, Duration::from_millis(60)) }
}

fn unused_address() -> SocketAddr {
    seawall_testkit::free_address().unwrap()
}

fn client(registry: Vec<SocketAddr>, cache_dir: &std::path::Path) -> (Discovery, Tasks) {
    let host = Host { seed: 7, ..seawall_testkit::host("test") };
    let config = Config { registry, ..Config::default() };
    let settings = Settings { config, token: None, cache_dir: cache_dir.to_owned() };
    (Discovery::start(settings, &host), host.tasks)
}

#[tokio::test]
async fn watch_sticks_to_responding_registry() {
    let dir = tempfile::tempdir().unwrap();
    let alive = FakeRegistry::start();
    let (discovery, _tasks) = client(vec![unused_address(), alive.addr], dir.path());
    let mut web = discovery.watch("web");
    timeout(HANG, web.wait_for(|s| s.freshness == Freshness::Fresh)).await.unwrap().unwrap();
    alive.wait_for_request("index=7").await;
    assert!(!web.has_changed().unwrap(), "the dead registry is not queried again, and the list stays fresh");
}

#[tokio::test]
async fn deregisters_from_the_registry_it_registered_with() {
    let dir = tempfile::tempdir().unwrap();
    let alive = FakeRegistry::start();
    let (discovery, tasks) = client(vec![unused_address(), alive.addr], dir.path());
    discovery.register(registration("web-1"));
    alive.wait_for_request("/v1/agent/service/register").await;
    alive.wait_for_request("/v1/agent/check/pass/").await;
    tasks.stop(HANG);
    alive.wait_for_request("/v1/agent/service/deregister/").await;
}

#[tokio::test]
async fn first_heartbeat_does_not_wait_for_its_interval() {
    let dir = tempfile::tempdir().unwrap();
    let registry = FakeRegistry::start();
    let (discovery, _tasks) = client(vec![registry.addr], dir.path());
    discovery.register(Registration { ttl: 100 * HANG, ..registration("web-1") });
    registry.wait_for_request("/v1/agent/check/pass/").await;
}

#[tokio::test]
async fn backoff_after_error_status_is_capped_at_heartbeat_interval() {
    let dir = tempfile::tempdir().unwrap();
    let registry = FakeRegistry::start();
    let (discovery, _tasks) = client(vec![registry.addr], dir.path());
    discovery.register(registration(REJECTED_ID));
    // 120 attempts take 2.4 s when capped at 20 ms, and about twice `HANG` otherwise.
    let attempts = timeout(HANG, async {
        while registry.requests.lock().unwrap().len() < 120 {
            sleep(Duration::from_millis(5)).await;
        }
    });
    assert!(attempts.await.is_ok(), "{} attempts", registry.requests.lock().unwrap().len());
}

/// A server that accepts, counts and closes connections.
fn broken() -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (addr, calls) = (listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let count = calls.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            count.fetch_add(1, Ordering::Relaxed);
            drop(stream);
        }
    });
    (addr, calls)
}

#[tokio::test]
async fn new_watches_skip_a_failed_registry() {
    let ((broken, calls), alive) = (broken(), FakeRegistry::start());
    let cache = tempfile::tempdir().unwrap();
    let (discovery, _tasks) = client(vec![broken, alive.addr], cache.path());
    let mut watches = Vec::new();
    for service in 0..12 {
        watches.push(discovery.watch(&format!("s{service}")));
        alive.wait_for_request(&format!("/s{service}?")).await;
    }
    let calls = calls.load(Ordering::Relaxed);
    assert_eq!(calls, 1, "only the first watch queried the first registry");
}

#[tokio::test]
async fn all_clients_leave_a_registry_that_accepts_and_never_responds() {
    // Like a stopped process: the kernel completes each handshake.
    let (stopped, alive) = (TcpListener::bind("127.0.0.1:0").unwrap(), FakeRegistry::start());
    let cache = tempfile::tempdir().unwrap();
    let (discovery, _tasks) = client(vec![stopped.local_addr().unwrap(), alive.addr], cache.path());
    let (_web, mut keys) = (discovery.watch("web"), discovery.watch_keys("a/"));
    discovery.register(registration("web-1"));
    assert!(keys.borrow().is_none());
    for path in ["/v1/health/service/web?", "/v1/kv/a/?recurse&index=7", "/v1/agent/check/pass/"] {
        alive.wait_for_request(path).await;
    }
    assert!(keys.wait_for(Option::is_some).await.unwrap().as_ref().unwrap().is_empty());
}
