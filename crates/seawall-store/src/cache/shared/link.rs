//! The Redis connection, shared by all requests and maintained by a background task.
//!
//! Requests never wait for a connection: without one, the tier is skipped. A connection on which a call timed
//! out is replaced, because its server may be frozen or no longer the master. Calls in flight on the old
//! connection continue.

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

use super::config::{Topology, connection};

/// Connect timeout. A cluster's nodes are tried one after another.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between connections, so that a server that drops each one is not hammered.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// Cluster redirects followed per call, within the call's timeout.
const REDIRECTS_MAX: u32 = 3;

/// Holds the current connection, if any.
pub(super) struct Link {
    topology: Topology,
    password: Option<String>,
    state: Mutex<LinkState>,
    is_lost: Notify,
}

#[derive(Default)]
struct LinkState {
    /// Incremented per connection, so that only the current one can be reported lost.
    generation: u64,
    connection: Option<Connection>,
}

/// A cheaply cloned connection handle.
#[derive(Clone)]
pub(super) enum Connection {
    Single(MultiplexedConnection),
    Cluster(ClusterConnection),
}

impl Connection {
    pub(super) async fn call<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, RedisError> {
        match self {
            Connection::Single(connection) => command.query_async(connection).await,
            Connection::Cluster(connection) => command.query_async(connection).await,
        }
    }
}

impl Link {
    pub(super) fn new(topology: Topology, password: Option<String>) -> Link {
        Link { topology, password, state: Mutex::default(), is_lost: Notify::new() }
    }

    /// The current connection and its generation.
    pub(super) fn current(&self) -> Option<(u64, Connection)> {
        let state = self.lock();
        state.connection.clone().map(|connection| (state.generation, connection))
    }

    /// Discards the connection after a timeout, or an error that indicates the wrong server.
    pub(super) fn mark_lost(&self, generation: u64) {
        let mut state = self.lock();
        if state.generation == generation && state.connection.take().is_some() {
            self.is_lost.notify_one();
        }
    }

    /// Connects and reconnects until shutdown.
    pub(super) async fn maintain(&self, tasks: &Tasks) {
        let mut was_connected = true;
        loop {
            let connected = timeout(CONNECT_TIMEOUT, self.connect()).await;
            let is_connected = matches!(connected, Ok(Ok(_)));
            match connected {
                Ok(Ok(connection)) => {
                    tracing::info!("redis is reachable");
                    let mut state = self.lock();
                    state.generation += 1;
                    state.connection = Some(connection);
                }
                Ok(Err(error)) if was_connected => {
                    tracing::warn!(%error, "redis is not reachable, falling back to the source");
                }
                Err(_) if was_connected => {
                    tracing::warn!("redis does not respond, falling back to the source");
                }
                _ => {}
            }
            was_connected = is_connected;
            if is_connected {
                tokio::select! {
                    () = self.is_lost.notified() => {}
                    _ = tasks.stopping() => return,
                }
            }
            if !tasks.sleep(RECONNECT_PAUSE).await {
                return;
            }
        }
    }

    async fn connect(&self) -> Result<Connection, RedisError> {
        let mut settings = RedisConnectionInfo::default();
        if let Some(password) = &self.password {
            settings = settings.set_password(password);
        }
        // Each call has its own timeout. Disable the client's 500 ms default, which would override the
        // configured one.
        let untimed = AsyncConnectionConfig::new().set_response_timeout(None);
        let mut connection = match &self.topology {
            Topology::Single(host) => Connection::Single(
                Client::open(connection(host, &settings)?)?
                    .get_multiplexed_async_connection_with_config(&untimed)
                    .await?,
            ),
            Topology::Sentinel { sentinels, name } => {
                let sentinels = sentinels.iter().map(|(host, port)| ConnectionAddr::Tcp(host.clone(), *port));
                let mut client = SentinelClientBuilder::new(sentinels, name, SentinelServerType::Master)?;
                if let Some(password) = &self.password {
                    client = client.set_client_to_redis_password(password);
                }
                Connection::Single(client.build()?.get_async_connection_with_config(&untimed).await?)
            }
            Topology::Cluster(hosts) => {
                let nodes =
                    hosts.iter().map(|host| connection(host, &settings)).collect::<Result<Vec<_>, _>>()?;
                let client = ClusterClientBuilder::new(nodes).retries(REDIRECTS_MAX).build()?;
                Connection::Cluster(client.get_async_connection().await?)
            }
        };
        // A frozen server still accepts connections.
        connection.call::<redis::Value>(&redis::cmd("PING")).await?;
        Ok(connection)
    }

    fn lock(&self) -> MutexGuard<'_, LinkState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the connection must be replaced: it broke, or its server is now a replica, is loading data or has
/// lost its cluster.
pub(super) fn needs_reconnect(error: &RedisError) -> bool {
    error.is_io_error()
        || error.is_connection_dropped()
        || matches!(error.kind(), ErrorKind::ClusterConnectionNotFound)
        || matches!(error.code(), Some("READONLY" | "MASTERDOWN" | "LOADING" | "CLUSTERDOWN"))
}
