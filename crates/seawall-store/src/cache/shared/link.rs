//! The connection to Redis: one that all requests share, kept by a task of its own.
//!
//! No request ever waits for a connection to be made: while there is none, the tier is passed over. A connection on which
//! a call got no answer is replaced, because it may lead to a server that stands still or is no longer the master; calls
//! under way on the old one go on.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::cluster::ClusterClientBuilder;
use redis::cluster_async::ClusterConnection;
use redis::sentinel::{SentinelClientBuilder, SentinelServerType};
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ErrorKind, FromRedisValue, RedisConnectionInfo,
    RedisError,
};
use seawall_net::tasks::Tasks;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::config::{Place, connection};

/// How long making a connection may take: a cluster's nodes are asked one after the other.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Between two connections, so that a server that drops each of them is not hammered.
const PAUSE: Duration = Duration::from_millis(500);
/// Times a cluster's client follows a key that has moved, within the call's own time.
const REDIRECTS_MAX: u32 = 3;

/// A connection, or none.
pub(super) struct Link {
    place: Place,
    password: Option<String>,
    open: Mutex<Open>,
    is_lost: Notify,
}

#[derive(Default)]
struct Open {
    /// Counts connections, so that only the current one can be reported lost.
    number: u64,
    connection: Option<Connection>,
}

/// A cheap handle to one.
#[derive(Clone)]
pub(super) enum Connection {
    One(MultiplexedConnection),
    Cluster(ClusterConnection),
}

impl Connection {
    pub(super) async fn call<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, RedisError> {
        match self {
            Connection::One(connection) => command.query_async(connection).await,
            Connection::Cluster(connection) => command.query_async(connection).await,
        }
    }
}

impl Link {
    pub(super) fn new(place: Place, password: Option<String>) -> Link {
        Link { place, password, open: Mutex::default(), is_lost: Notify::new() }
    }

    /// The connection there is, with its number.
    pub(super) fn current(&self) -> Option<(u64, Connection)> {
        let open = self.lock();
        open.connection.clone().map(|connection| (open.number, connection))
    }

    /// A call on that connection got no answer, or one that only a wrong server gives.
    pub(super) fn lost(&self, number: u64) {
        let mut open = self.lock();
        if open.number == number && open.connection.take().is_some() {
            self.is_lost.notify_one();
        }
    }

    /// Makes connections as long as the system runs.
    pub(super) async fn keep(&self, tasks: &Tasks) {
        let mut was_there = true;
        loop {
            let connected = timeout(CONNECT_MAX, self.connect()).await;
            let is_there = matches!(connected, Ok(Ok(_)));
            match connected {
                Ok(Ok(connection)) => {
                    tracing::info!("redis is reachable");
                    let mut open = self.lock();
                    open.number += 1;
                    open.connection = Some(connection);
                }
                Ok(Err(error)) if was_there => {
                    tracing::warn!(%error, "redis is not reachable, the source is asked instead");
                }
                Err(_) if was_there => {
                    tracing::warn!("redis does not answer, the source is asked instead");
                }
                _ => {}
            }
            was_there = is_there;
            if is_there {
                tokio::select! {
                    () = self.is_lost.notified() => {}
                    _ = tasks.stopping() => return,
                }
            }
            if !tasks.sleep(PAUSE).await {
                return;
            }
        }
    }

    async fn connect(&self) -> Result<Connection, RedisError> {
        let mut settings = RedisConnectionInfo::default();
        if let Some(password) = &self.password {
            settings = settings.set_password(password);
        }
        // Each call has its own time. The client would end it after 500 ms, whatever was configured.
        let untimed = AsyncConnectionConfig::new().set_response_timeout(None);
        let mut connection = match &self.place {
            Place::Single(host) => Connection::One(
                Client::open(connection(host, &settings)?)?
                    .get_multiplexed_async_connection_with_config(&untimed)
                    .await?,
            ),
            Place::Sentinel { sentinels, name } => {
                let sentinels = sentinels.iter().map(|(host, port)| ConnectionAddr::Tcp(host.clone(), *port));
                let mut client = SentinelClientBuilder::new(sentinels, name, SentinelServerType::Master)?;
                if let Some(password) = &self.password {
                    client = client.set_client_to_redis_password(password);
                }
                Connection::One(client.build()?.get_async_connection_with_config(&untimed).await?)
            }
            Place::Cluster(hosts) => {
                let nodes =
                    hosts.iter().map(|host| connection(host, &settings)).collect::<Result<Vec<_>, _>>()?;
                let client = ClusterClientBuilder::new(nodes).retries(REDIRECTS_MAX).build()?;
                Connection::Cluster(client.get_async_connection().await?)
            }
        };
        // A server that stands still accepts connections all the same.
        connection.call::<redis::Value>(&redis::cmd("PING")).await?;
        Ok(connection)
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether an error says that this connection is of no use any more: it broke, or leads to a server that is a replica
/// now, loads its data or has lost its cluster.
pub(super) fn is_of_no_use(error: &RedisError) -> bool {
    error.is_io_error()
        || error.is_connection_dropped()
        || matches!(error.kind(), ErrorKind::ClusterConnectionNotFound)
        || matches!(error.code(), Some("READONLY" | "MASTERDOWN" | "LOADING" | "CLUSTERDOWN"))
}
