//! Asks each PostgreSQL server for its role, position and backups.
//!
//! The observer connects by itself, so this works without Patroni, and whatever release the hosts run.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use seawall_net::resolve::with_port;
use seawall_net::tls::Validity;
use seawall_policy::{Clock, Wall};
use seawall_store::{HostSession, ServerError};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::facts::Disk;
use super::{Offset, format_millis};

const QUERY: &str = include_str!("database.sql");
/// Of connecting, and of each query. A login from another continent takes six round trips.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Standbys are read again this long after the primary, so that WAL in transit does not count as lag.
const TRANSIT: Duration = Duration::from_millis(200);

#[derive(Debug, Clone)]
pub struct Database {
    pub name: String,
    pub servers: Vec<Server>,
}

#[derive(Debug, Clone)]
pub struct Server {
    pub host: String,
    pub port: u16,
    pub result: Result<Reading, String>,
}

/// The result of `database.sql`.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Reading {
    pub is_standby: bool,
    pub now: i64,
    pub started: i64,
    pub position: Option<i64>,
    /// When the primary made the last commit that this server has replayed.
    pub last_replayed: Option<i64>,
    pub is_receiving: bool,
    /// Standbys that are connected to this server.
    pub senders: usize,
    /// The slots in use by replication clients that are not standbys. With a slot, a client confirms what it receives.
    pub client_slots: Vec<String>,
    /// Its name in a primary's `synchronous_names`.
    pub name: String,
    pub synchronous_names: String,
    pub is_archiving: bool,
    pub archived: Option<i64>,
    pub archive_failed: Option<i64>,
    pub backup_record: Option<String>,
    /// Of its data directory, if its host reports that (seawall-cli, `cluster/disk_report.rs`).
    pub disk: Option<Disk>,
    #[serde(skip)]
    pub clock: Offset,
    #[serde(skip)]
    pub certificates: Vec<Validity>,
}

/// What the backup commands have recorded in the database (seawall-backup, `pgbackrest/record.rs`). In milliseconds.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct BackupRecord {
    pub first_backup: Option<i64>,
    pub last_backup: Option<i64>,
    pub verified: Option<i64>,
    pub backup_every: i64,
    /// 0 for never.
    pub verify_every: i64,
    pub has_verify_failed: bool,
    pub is_stalled: bool,
    /// The [`Reading::started`] of the server that `disk` describes, which may have been an earlier primary.
    pub server_started: i64,
    pub disk: Option<Disk>,
}

impl Reading {
    pub fn backups(&self) -> Option<BackupRecord> {
        serde_json::from_str(self.backup_record.as_ref()?).ok()
    }

    /// The milliseconds since `time`, by the server's clock.
    pub(super) fn age(&self, time: i64) -> i64 {
        self.now.saturating_sub(time).max(0)
    }
}

impl Server {
    pub fn address(&self) -> String {
        with_port(&self.host, self.port)
    }

    pub fn reading(&self) -> Option<&Reading> {
        self.result.as_ref().ok()
    }

    pub fn is_primary(&self) -> bool {
        self.reading().is_some_and(|reading| !reading.is_standby)
    }

    pub fn role(&self) -> &'static str {
        self.reading().map_or("unreachable", |reading| if reading.is_standby { "standby" } else { "primary" })
    }
}

impl Database {
    /// One server may be listed under several addresses, such as those of its poolers, and counts once.
    pub(super) fn primaries(&self) -> Vec<&Server> {
        let mut primaries: Vec<&Server> = self.servers.iter().filter(|server| server.is_primary()).collect();
        primaries.dedup_by_key(|server| server.reading().map(|reading| reading.started));
        primaries
    }

    pub fn primary(&self) -> Option<&Reading> {
        self.primaries().first()?.reading()
    }

    /// How many milliseconds a standby's replay is behind, if that is known.
    pub fn lag(&self, server: &Server) -> Option<i64> {
        let standby = server.reading().filter(|reading| reading.is_standby)?;
        let primary = self.primary()?;
        if standby.is_receiving && standby.position? >= primary.position? {
            return Some(0);
        }
        standby.last_replayed.map(|time| primary.age(time))
    }

    /// Whether the primary lists it in `synchronous_standby_names`.
    pub fn is_synchronous(&self, server: &Server) -> bool {
        let Some((primary, standby)) = self.primary().zip(server.reading()) else { return false };
        let mut names =
            primary.synchronous_names.split([',', '(', ')']).map(|name| name.trim().trim_matches('"'));
        standby.is_receiving && names.any(|name| name == "*" || (!name.is_empty() && name == standby.name))
    }

    /// Why a server is neither the primary nor a standby within `lag_max`.
    pub(super) fn fault(&self, server: &Server, lag_max: Duration) -> Option<String> {
        let fault = match (&server.result, self.lag(server)) {
            (Err(error), _) => format!("cannot be reached: {error}"),
            (Ok(reading), _) if !reading.is_standby => return None,
            (Ok(reading), _) if !reading.is_receiving => "is not replicating".to_owned(),
            (_, None) => "has not caught up".to_owned(),
            (_, Some(lag)) if lag > lag_max.as_millis() as i64 => format!("is {} behind", format_millis(lag)),
            _ => return None,
        };
        Some(format!("the database server {} {fault}", server.address()))
    }

    /// A server's role and lag, for a table.
    pub fn columns(&self, server: &Server) -> [String; 2] {
        let role = if self.is_synchronous(server) { "synchronous standby" } else { server.role() };
        let no_lag = if server.is_primary() { "-" } else { "unknown" };
        [role.to_owned(), self.lag(server).map_or(no_lag.to_owned(), format_millis)]
    }

    /// Such as "archived 5s ago, last backup 10m ago, verified never".
    pub fn describe_backups(&self) -> Option<String> {
        let primary = self.primary()?;
        let record = primary.backups()?;
        let ago = |time| format!("{} ago", format_millis(primary.age(time) / 1000 * 1000));
        let [archived, backup, verified] = [primary.archived, record.last_backup, record.verified]
            .map(|time| time.map_or("never".into(), ago));
        Some(format!("archived {archived}, last backup {backup}, verified {verified}"))
    }

    pub fn to_json(&self) -> Value {
        let server = |server: &Server| {
            json!({
                "host": server.host,
                "port": server.port,
                "role": server.role(),
                "is_synchronous": self.is_synchronous(server),
                "lag_seconds": self.lag(server).map(|millis| millis as f64 / 1000.0),
                "error": server.result.as_ref().err(),
            })
        };
        let time = |millis: Option<i64>| millis.map(|millis| Wall(millis).to_string());
        let backups = self.primary().and_then(Reading::backups);
        json!({
            "name": self.name,
            "servers": self.servers.iter().map(server).collect::<Vec<_>>(),
            "backups": backups.map(|record| json!({ "last": time(record.last_backup), "verified": time(record.verified) })),
        })
    }
}

/// Reads every server of `databases`, over connections that it closes again.
pub fn survey<'a>(
    databases: &'a [seawall_store::Server],
    clock: &'a dyn Clock,
) -> BoxFuture<'a, Vec<Database>> {
    Box::pin(join_all(databases.iter().map(|database| survey_one(database, clock))))
}

/// The servers are not read at the same instant, so a switchover in between looks like two primaries, once.
async fn survey_one(database: &seawall_store::Server, clock: &dyn Clock) -> Database {
    let first = read_servers(database, clock).await;
    if first.primaries().len() > 1 { read_servers(database, clock).await } else { first }
}

async fn read_servers(database: &seawall_store::Server, clock: &dyn Clock) -> Database {
    let addresses = database.host_addresses();
    let opened = join_all((0..addresses.len()).map(|index| open(database, index, clock))).await;
    let results = join_all(opened.into_iter().map(|opened| finish(opened, clock))).await;

    let servers =
        addresses.into_iter().zip(results).map(|((host, port), result)| Server { host, port, result });
    Database { name: database.to_string(), servers: servers.collect() }
}

type Opened = Result<(HostSession, Reading), String>;

async fn open(database: &seawall_store::Server, index: usize, clock: &dyn Clock) -> Opened {
    let mut session = in_time(database.open_host(index)).await?;
    let reading = read(&mut session, clock).await?;
    Ok((session, reading))
}

async fn finish(opened: Opened, clock: &dyn Clock) -> Result<Reading, String> {
    let (mut session, mut reading) = opened?;
    if reading.is_standby {
        sleep(TRANSIT).await;
        reading = read(&mut session, clock).await?;
    }
    drop(timeout(TIMEOUT, session.close()).await);
    Ok(reading)
}

async fn read(session: &mut HostSession, clock: &dyn Clock) -> Result<Reading, String> {
    let sent = clock.wall();
    let started = clock.now();
    let text = in_time(session.query_text(QUERY)).await?;

    let mut reading: Reading =
        serde_json::from_str(&text).map_err(|error| format!("unexpected response: {error}"))?;
    reading.clock = Offset::measure(sent, clock.now().since(started), Wall(reading.now));
    reading.certificates = session.certificates().to_vec();
    Ok(reading)
}

async fn in_time<T>(call: impl Future<Output = Result<T, ServerError>>) -> Result<T, String> {
    let result = timeout(TIMEOUT, call).await.map_err(|_| format!("no response within {TIMEOUT:?}"))?;
    result.map_err(|error| seawall_net::host::chain(&*error.source))
}
