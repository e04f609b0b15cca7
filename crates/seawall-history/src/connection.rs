//! The driver's session: settings, connecting on first use, and retries.
//!
//! Statements are not prepared ahead. The driver prepares on all nodes and waits for each, so one silent node would
//! stall a process's first reads. Integers are written into the text, and other values are bound.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use scylla::client::execution_profile::ExecutionProfile;
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::cluster::Node;
use scylla::deserialize::row::DeserializeRow;
use scylla::errors::{DbError, ExecutionError, RequestAttemptError};
use scylla::policies::load_balancing::{NodeIdentifier, SingleTargetLoadBalancingPolicy};
use scylla::policies::speculative_execution::SimpleSpeculativeExecutionPolicy;
use scylla::response::query_result::QueryResult;
use scylla::serialize::row::SerializeRow;
use scylla::statement::{Consistency, Statement};
use seawall_net::host::chain;
use seawall_net::tls;
use seawall_policy::{Outcome, Rng, retry};
use seawall_store::outbox::read_secret;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use crate::{Config, Error};

const ATTEMPTS_MAX: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time limit of connecting, which may try several silent nodes, and of a schema change.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);
/// A silent node's connections close after at most twice this.
const KEEPALIVE: Duration = Duration::from_secs(5);

/// A node of the cluster, as this process sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub address: String,
    pub datacenter: String,
    pub is_up: bool,
}

pub(crate) struct Connection {
    builder: SessionBuilder,
    /// The configured nodes, for errors.
    addresses: String,
    datacenter: String,
    session: OnceCell<Session>,
}

impl Connection {
    pub(crate) fn new(config: &Config) -> Result<Connection, Error> {
        let builder = session_builder(config)?;
        Ok(Connection {
            builder,
            addresses: config.nodes.join(", "),
            datacenter: config.datacenter.clone(),
            session: OnceCell::new(),
        })
    }

    /// Once a session exists, the driver reconnects by itself.
    pub(crate) async fn session(&self) -> Result<&Session, Error> {
        let session = self.session.get_or_try_init(|| Box::pin(self.connect()));
        let session = tokio::time::timeout(SETUP_TIMEOUT, session).await;
        session.map_err(|_| self.cannot_connect("timed out"))?
    }

    fn cannot_connect(&self, cause: impl Display) -> Error {
        Error::Unavailable(format!("cannot connect to chat.history.nodes ({}): {cause}", self.addresses))
    }

    async fn connect(&self) -> Result<Session, Error> {
        let session = self.builder.build().await.map_err(|error| self.cannot_connect(error))?;

        // Otherwise a write and a read could each reach the quorum of a different datacenter.
        let known: BTreeSet<_> = nodes_of(&session).into_iter().map(|node| node.datacenter).collect();
        if known.iter().all(String::is_empty) {
            return Err(Error::Unavailable("cannot read the cluster's list of nodes".to_owned()));
        }
        let is_clear =
            if self.datacenter.is_empty() { known.len() <= 1 } else { known.contains(&self.datacenter) };
        if !is_clear {
            return Err(Error::Config(format!("chat.history.datacenter: use one of {known:?}")));
        }
        Ok(session)
    }

    pub(crate) fn nodes(&self) -> Vec<NodeStatus> {
        self.session.get().map(nodes_of).unwrap_or_default()
    }

    /// Counts those that are down too.
    pub(crate) fn local_node_count(&self) -> usize {
        let local = &self.datacenter;
        self.nodes().iter().filter(|node| local.is_empty() || node.datacenter == *local).count()
    }

    pub(crate) async fn connected_local_nodes(&self) -> Result<Vec<Arc<Node>>, Error> {
        let mut nodes = self.session().await?.get_cluster_state().get_nodes_info().to_vec();
        let local = &self.datacenter;
        nodes.retain(|node| {
            node.is_connected() && (local.is_empty() || node.datacenter.as_ref() == Some(local))
        });
        Ok(nodes)
    }

    /// Reads one value of a table that differs between the nodes. Not retried.
    pub(crate) async fn read_text_from(&self, node: &Arc<Node>, text: String) -> Result<String, Error> {
        let mut statement = Statement::new(text);
        let target = SingleTargetLoadBalancingPolicy::new(NodeIdentifier::Node(node.clone()), None);
        statement.set_load_balancing_policy(Some(target));
        statement.set_consistency(Consistency::LocalOne);

        let session = self.session().await?;
        let result = Box::pin(session.query_unpaged(statement, ())).await.map_err(classify)?;
        let rows = result.into_rows_result().map_err(Error::malformed)?;
        rows.single_row::<(String,)>().map(|(value,)| value).map_err(Error::malformed)
    }

    /// Runs an idempotent statement at `LOCAL_QUORUM`.
    pub(crate) async fn write(&self, text: String, values: impl SerializeRow + Sync) -> Result<(), Error> {
        self.run(Statement::new(text), values).await.map(drop)
    }

    pub(crate) async fn read<R>(&self, text: String, consistency: Consistency) -> Result<Vec<R>, Error>
    where
        R: for<'frame> DeserializeRow<'frame, 'frame>,
    {
        let mut statement = Statement::new(text);
        statement.set_consistency(consistency);
        let result = self.run(statement, ()).await?.into_rows_result().map_err(Error::malformed)?;
        let rows = result.rows::<R>().map_err(Error::malformed)?;
        rows.map(|row| row.map_err(Error::malformed)).collect()
    }

    /// Neither retried nor sent to a second node: concurrent creations of one table can conflict.
    pub(crate) async fn change_schema(&self, text: String) -> Result<(), Error> {
        let mut statement = Statement::new(text);
        statement.set_request_timeout(Some(SETUP_TIMEOUT));
        let session = self.session().await?;
        Box::pin(session.query_unpaged(statement, ())).await.map(drop).map_err(classify)
    }

    async fn run(
        &self,
        mut statement: Statement,
        values: impl SerializeRow + Sync,
    ) -> Result<QueryResult, Error> {
        statement.set_is_idempotent(true);
        let session = self.session().await?;

        let mut attempts = 1;
        loop {
            let error =
                match Box::pin(session.query_unpaged(statement.clone(), &values)).await.map_err(classify) {
                    Err(error @ Error::Unavailable(_)) => error,
                    result => return result,
                };
            let delay = retry_delay(attempts).ok_or(error)?;
            tokio::time::sleep(delay).await;
            attempts += 1;
        }
    }
}

/// `None` after the last attempt.
fn retry_delay(attempts: u32) -> Option<Duration> {
    let policy = retry::Policy {
        attempts: ATTEMPTS_MAX,
        backoff: retry::Backoff { base: RETRY_DELAY, ..retry::Backoff::default() },
        within: Duration::MAX,
        ..retry::Policy::default()
    };
    let mut rng = Rng::new(seawall_net::random::bytes().map_or(0, u64::from_le_bytes));
    match policy.next(attempts, Outcome::Unreachable, true, Duration::ZERO, Duration::MAX, &mut rng) {
        retry::Next::Again { after, .. } | retry::Next::Elsewhere { after, .. } => Some(after),
        retry::Next::Stop(_) => None,
    }
}

/// Reads the password and the certificates.
pub(crate) fn session_builder(config: &Config) -> Result<SessionBuilder, Error> {
    // Gets past a silent coordinator, which the driver would otherwise wait for.
    let hedge = SimpleSpeculativeExecutionPolicy { max_retry_count: 2, retry_interval: config.timeout / 8 };
    let profile = ExecutionProfile::builder()
        .consistency(Consistency::LocalQuorum)
        .request_timeout(Some(config.timeout))
        .speculative_execution_policy(Some(Arc::new(hedge)))
        .build();
    let mut builder = SessionBuilder::new()
        .known_nodes(&config.nodes)
        .default_execution_profile_handle(profile.into_handle())
        .keepalive_interval(KEEPALIVE)
        .keepalive_timeout(KEEPALIVE)
        .schema_agreement_timeout(SETUP_TIMEOUT)
        .fetch_schema_metadata(false);

    if !config.datacenter.is_empty() {
        builder = builder.prefer_datacenter(config.datacenter.clone());
    }
    if !config.username.is_empty() {
        let password = read_secret(&config.password_file)
            .map_err(|error| Error::Config(format!("chat.history.password_file: {error}")))?;
        builder = builder.user(config.username.clone(), password);
    }
    if config.tls {
        let context = tls::client_config(&config.tls_options())
            .map_err(|error| Error::Config(format!("chat.history.tls: {}", chain(&error))))?;
        builder = builder.tls_context(Some(context));
    }
    Ok(builder)
}

fn nodes_of(session: &Session) -> Vec<NodeStatus> {
    let cluster = session.get_cluster_state();
    let mut nodes = Vec::from_iter(cluster.get_nodes_info().iter().map(|node| NodeStatus {
        address: std::net::SocketAddr::new(node.address.ip(), node.address.port()).to_string(),
        datacenter: node.datacenter.clone().unwrap_or_default(),
        is_up: node.is_connected(),
    }));
    nodes.sort_by(|a, b| a.address.cmp(&b.address));
    nodes
}

fn classify(error: ExecutionError) -> Error {
    match error {
        ExecutionError::LastAttemptError(RequestAttemptError::DbError(
            DbError::Invalid | DbError::SyntaxError | DbError::Unauthorized | DbError::ConfigError,
            message,
        )) => Error::Rejected(message),
        error => Error::Unavailable(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn query_has_three_attempts() {
        assert_eq!([1, 2, 3].map(|attempts| super::retry_delay(attempts).is_some()), [true, true, false]);
    }
}
