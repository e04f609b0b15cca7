//! A durable PostgreSQL at a distance, and pgbench on it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use seawall_rig::fault::proxy::Proxy;
use seawall_rig::fault::{Stream, Toxic};
use seawall_testkit::servers::postgres::{Cluster, USER};
use tempfile::NamedTempFile;
use tokio::process::Command;

use crate::LabError;
use crate::bench::outcome::median_of;
use crate::bench::postgres::Connection;
use crate::bench::store::pgbench::{PGBENCH, SCRIPT, parse_pgbench};
use crate::bench::transport::{RESPONSE_TIMEOUT, poll_until};

const DURABLE: &str = "fsync=on";
/// The table of pgbench's script.
const TABLE: &[u8] = b"CREATE SCHEMA bench_0;
    CREATE TABLE bench_0.written (hk BIGINT, id BIGINT, body TEXT NOT NULL, PRIMARY KEY (hk, id))";
/// What the proxy's timer adds to a delay, because it rounds up to whole milliseconds.
const TIMER_LAG: Duration = Duration::from_millis(1);
const ROUND_TRIP_SAMPLES: usize = 21;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Distance {
    Local,
    Near,
    Far,
    /// The primary is local, and each commit waits for a standby that is far.
    Standby,
}

impl Distance {
    pub(super) const ALL: [Distance; 4] = [Self::Local, Self::Near, Self::Far, Self::Standby];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Local => "0ms",
            Self::Near => "2ms",
            Self::Far => "10ms",
            Self::Standby => "standby",
        }
    }

    fn round_trip(self) -> Duration {
        match self {
            Self::Local => Duration::ZERO,
            Self::Near => Duration::from_millis(2),
            Self::Far | Self::Standby => Duration::from_millis(10),
        }
    }
}

pub(super) struct Database {
    /// Where clients connect.
    address: SocketAddr,
    /// As measured across the distance, in seconds.
    pub round_trip: f64,
    _standby: Option<Cluster>,
    _proxy: Proxy,
    primary: Cluster,
}

impl Database {
    pub(super) async fn start(distance: Distance) -> Result<Database, LabError> {
        let primary = Cluster::start_new(&[DURABLE]).await?;
        primary.psql(TABLE)?;

        // The whole delay is on the way back, so the timer lags once per round trip.
        let proxy = Proxy::start(primary.address(), 0, Arc::new(SystemClock::new())).await;
        let proxy = proxy.map_err(LabError::io("start the delaying proxy"))?;
        let delay = distance.round_trip().saturating_sub(TIMER_LAG);
        proxy.set(Stream::Down, Toxic::Latency { delay, jitter: Duration::ZERO });

        let mut address = if distance == Distance::Local { primary.address() } else { proxy.address() };
        let round_trip = measure_round_trip(address).await?;
        let mut standby = None;
        if distance == Distance::Standby {
            standby = Some(start_synchronous_standby(&primary, proxy.address()).await?);
            address = primary.address();
        }
        Ok(Database { address, round_trip, _standby: standby, _proxy: proxy, primary })
    }

    /// Creates a database for one installation, and returns its URL.
    pub(super) fn create(&self, name: &str) -> Result<String, LabError> {
        self.primary.psql(format!("CREATE DATABASE {name}").as_bytes())?;
        Ok(self.url(name))
    }

    fn url(&self, name: &str) -> String {
        format!("postgres://{USER}@{}/{name}", self.address)
    }

    /// Inserts per second, without the time to connect. pgbench runs for whole seconds.
    pub(super) async fn pgbench(&self, clients: usize, duration: Duration) -> Result<f64, LabError> {
        let script = NamedTempFile::new().map_err(LabError::io("create a temporary file"))?;
        std::fs::write(&script, SCRIPT).map_err(LabError::io("write a script"))?;

        let mut command = Command::new(PGBENCH.find()?);
        // A thread for each client, because preparing a statement blocks its thread for a round trip.
        command.args([format!("--client={clients}"), format!("--jobs={clients}")]);
        command.arg(format!("--time={}", duration.as_secs().max(1)));
        command.args(["--no-vacuum", "--protocol=prepared", "--file"]).arg(script.path());
        command.arg(self.url("postgres")).kill_on_drop(true);
        let result = tokio::time::timeout(duration + RESPONSE_TIMEOUT, command.output()).await;
        let result =
            result.map_err(LabError::io("wait for pgbench"))?.map_err(LabError::io("run pgbench"))?;

        let output = String::from_utf8_lossy(&[result.stdout, result.stderr].concat()).into_owned();
        match parse_pgbench(&output) {
            Some((_, rate)) if result.status.success() => Ok(rate),
            _ => Err(LabError::ProcessFailed { name: "pgbench".to_owned(), status: result.status, output }),
        }
    }
}

async fn start_synchronous_standby(primary: &Cluster, proxy: SocketAddr) -> Result<Cluster, LabError> {
    let source = format!("primary_conninfo=postgres://{USER}@{proxy}?application_name=far");
    let standby = primary.start_standby("far", &[DURABLE, &source]).await?;
    primary.psql(b"ALTER SYSTEM SET synchronous_standby_names = 'far'; SELECT pg_reload_conf();")?;

    let query = b"SELECT sync_state FROM pg_stat_replication";
    poll_until("the standby is synchronous", async || Ok(primary.psql(query)? == "sync\n")).await?;
    Ok(standby)
}

async fn measure_round_trip(address: SocketAddr) -> Result<f64, LabError> {
    let clock = SystemClock::new();
    let mut connection = Connection::connect_unprepared(address).await?;
    let mut times = Vec::new();
    for _ in 0..ROUND_TRIP_SAMPLES {
        let start = clock.now();
        connection.simple_query("SELECT 1").await?;
        times.push(clock.now().since(start).as_secs_f64());
    }
    Ok(median_of(times.into_iter()))
}
