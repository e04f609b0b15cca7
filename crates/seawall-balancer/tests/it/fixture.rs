//! Test fixture: a balancer on ephemeral ports with fast health checks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_balancer::Config;
use seawall_balancer::api::{Backend as BackendStatus, Backends, Pool};
use seawall_balancer::config::{self, Admin, Route};
use seawall_cluster::{Deps, Settings, discovery};
use seawall_net::clock::SystemClock;
use seawall_net::host::{End, Host, Running};
use seawall_store::{Files, Options};
use seawall_testkit::clock::ManualClock;
use seawall_testkit::http::Response;
use seawall_testkit::http::blocking::Connection;
use seawall_testkit::wait::HANG;
pub(crate) use seawall_testkit::wait::eventually_blocking as wait_until;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::backend::{Backend, Behavior};

pub(crate) struct Fixture {
    pub(crate) data: SocketAddr,
    pub(crate) admin: SocketAddr,
    pub(crate) config: Config,
    changes: watch::Sender<Arc<Config>>,
    running: Running,
    runtime: Runtime,
    _dir: Arc<tempfile::TempDir>,
}

pub(crate) fn route(host: &str, backends: &[&Backend]) -> Route {
    let backends = backends.iter().map(|b| config::Backend::at(b.addr)).collect();
    Route { host: host.to_owned(), backends, ..Route::default() }
}

fn ephemeral_addr() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

fn for_test(mut config: Config) -> Config {
    // One worker has one set of backend connections, which tests count.
    config.workers = config.workers.max(1);
    config.main.listen = Some(ephemeral_addr());
    config.admin = Admin { listen: ephemeral_addr(), ..Admin::default() };
    config
}

/// Parses and checks the keys of `[balancer]`.
pub(crate) fn parse(text: &str) -> Config {
    let config = for_test(toml::from_str(text).unwrap());
    assert_eq!(config.check(), [""; 0]);
    config
}

/// Advances `clock` at about real speed from now on. A single jump could precede the start of a timeout.
pub(crate) fn run_clock(clock: &Arc<ManualClock>) {
    const STEP: Duration = Duration::from_millis(20);
    let clock = Arc::downgrade(clock);
    std::thread::spawn(move || {
        while let Some(clock) = clock.upgrade() {
            clock.advance(STEP);
            std::thread::sleep(STEP);
        }
    });
}

impl Fixture {
    /// Starts a balancer that routes `one.test` to `backends`.
    pub(crate) fn with(backends: &[&Backend]) -> Fixture {
        Fixture::configured(backends, |_| {})
    }

    /// Starts one backend and a balancer in front of it.
    pub(crate) fn single(behavior: Behavior) -> (Backend, Fixture) {
        let backend = Backend::start(behavior);
        let fixture = Fixture::with(&[&backend]);
        (backend, fixture)
    }

    pub(crate) fn configured(backends: &[&Backend], configure: impl FnOnce(&mut Config)) -> Fixture {
        let mut config = Config { route: vec![route("one.test", backends)], ..Config::default() };
        config.probe.kind = config::ProbeKind::Http;
        configure(&mut config);
        let fixture = Fixture::start(config, discovery::Config::default());
        fixture.wait_until_checked();
        fixture
    }

    /// Later assertions must not depend on which backend's first check finished first.
    pub(crate) fn wait_until_checked(&self) {
        self.wait_for_pools("every backend is checked", |pools| {
            pools.iter().flat_map(|p| &p.backends).all(|b| b.health != "unchecked")
        });
    }

    /// Starts a balancer with these keys of `[balancer]`, and waits for the first health checks. Give further
    /// listeners port 0.
    pub(crate) fn from_toml(text: &str) -> Fixture {
        let fixture = Fixture::launch(parse(text), discovery::Config::default());
        fixture.wait_until_checked();
        fixture
    }

    /// Like [`Fixture::from_toml`], but a stalled backend does not fail its health checks.
    pub(crate) fn without_probe_timeout(text: &str) -> Fixture {
        let mut config = parse(text);
        config.probe.timeout = HANG;
        let fixture = Fixture::launch(config, discovery::Config::default());
        fixture.wait_until_checked();
        fixture
    }

    /// Replaces the configuration. Returns before the balancer has applied it.
    pub(crate) fn reload_toml(&self, text: &str) {
        self.changes.send_replace(Arc::new(parse(text)));
    }

    /// The address of `[[listener]]` number `index`, not counting one named `default`.
    pub(crate) fn listener(&self, index: usize) -> SocketAddr {
        self.running.endpoints[2 + index].addr
    }

    pub(crate) fn start(mut config: Config, discovery: discovery::Config) -> Fixture {
        // A file could not set a timeout above the interval, but here a stall must not mark a backend as down.
        config.probe.interval = Duration::from_millis(100);
        config.probe.timeout = HANG;
        // Nor may it close a backend connection that a test expects to be reused.
        config.backend_keepalive = HANG;
        Fixture::launch(for_test(config), discovery)
    }

    pub(crate) fn launch(config: Config, discovery: discovery::Config) -> Fixture {
        Fixture::launch_in(
            config,
            discovery,
            Arc::new(tempfile::tempdir().unwrap()),
            Arc::new(SystemClock::new()),
        )
    }

    /// Starts a balancer with these keys of `[balancer]`.
    pub(crate) fn with_clock(text: &str, clock: Arc<dyn seawall_policy::Clock>) -> Fixture {
        Fixture::launch_in(
            parse(text),
            discovery::Config::default(),
            Arc::new(tempfile::tempdir().unwrap()),
            clock,
        )
    }

    /// Keeps its data in `dir`, which a later balancer can take over.
    pub(crate) fn launch_in(
        config: Config,
        discovery: discovery::Config,
        dir: Arc<tempfile::TempDir>,
        clock: Arc<dyn seawall_policy::Clock>,
    ) -> Fixture {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let host =
            Host { clock: clock.clone(), seed: 7, ..seawall_testkit::host_on("balancer", runtime.handle()) };
        let (changes, config_rx) = watch::channel(Arc::new(config.clone()));
        let files = Files::new(Options {
            data: dir.path().join("data"),
            clock,
            seed: 7,
            plants: seawall_store::Failpoints::default(),
        });
        let settings = Settings { config: discovery, token: None, cache_dir: dir.path().join("cache") };
        let deps = Deps { host, files, discovery: settings, config: config_rx };
        let running = runtime.block_on(seawall_balancer::start(config.clone(), deps)).unwrap();
        let (data, admin) = (running.endpoints[0].addr, running.endpoints[1].addr);
        Fixture { data, admin, config, changes, running, runtime, _dir: dir }
    }

    pub(crate) fn client(&self) -> Connection {
        Connection::open(self.data).unwrap().with_host("one.test")
    }

    /// Sends one request on a new connection.
    pub(crate) fn get(&self, path: &str) -> Response {
        self.client().get(path).unwrap()
    }

    pub(crate) fn admin_get(&self, path: &str) -> Response {
        Connection::open(self.admin).unwrap().with_host("one.test").get(path).unwrap()
    }

    pub(crate) fn pools(&self) -> Vec<Pool> {
        serde_json::from_slice::<Backends>(&self.admin_get("/backends").body).unwrap().pools
    }

    pub(crate) fn backend_status(&self, backend: &Backend) -> BackendStatus {
        let all = self.pools().into_iter().flat_map(|p| p.backends);
        all.into_iter().find(|b| b.address == backend.addr.to_string()).expect("the backend is in the table")
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.pools().iter().flat_map(|p| &p.backends).map(|b| b.in_flight).sum()
    }

    pub(crate) fn metrics(&self) -> String {
        self.admin_get("/metrics").into_text()
    }

    pub(crate) fn wait_for_metric(&self, text: &str) {
        wait_until(text, || self.metrics().contains(text));
    }

    pub(crate) fn wait_for_pools(&self, description: &str, condition: impl Fn(&[Pool]) -> bool) {
        wait_until(description, || condition(&self.pools()));
    }

    pub(crate) fn reconfigure(&self, configure: impl FnOnce(&mut Config)) {
        let mut config = self.config.clone();
        configure(&mut config);
        self.changes.send_replace(Arc::new(config));
    }

    pub(crate) fn stop(&self, grace: Duration) {
        self.running.stop(grace);
    }

    pub(crate) fn wait_for_exit(self) -> End {
        self.runtime.block_on(async {
            tokio::time::timeout(HANG, self.running.ended()).await.expect("the balancer exits")
        })
    }
}
