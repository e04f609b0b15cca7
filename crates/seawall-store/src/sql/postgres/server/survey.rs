//! Connections to each host of a database, whatever its role, for health checks.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{BoxFuture, Either, select};
use seawall_net::tls::Validity;
use tokio_postgres::Client;
use tokio_postgres::config::TargetSessionAttrs;

use super::{Connection, Server, ServerError};

/// A connection to one host, outside any pool. The caller limits the time of each call.
pub struct HostSession {
    server: Server,
    client: Client,
    connection: Connection,
}

impl Server {
    /// The name and port of each host, in the order of the URL.
    #[must_use]
    pub fn host_addresses(&self) -> Vec<(String, u16)> {
        self.settings.hosts.iter().map(|host| (host.name.clone(), host.port)).collect()
    }

    /// Connects to the host with this index in [`Server::host_addresses`].
    ///
    /// # Panics
    /// If there is no such host.
    pub fn open_host(&self, index: usize) -> BoxFuture<'static, Result<HostSession, ServerError>> {
        let server =
            Server { target: TargetSessionAttrs::Any, presented: Some(Arc::default()), ..self.clone() };
        Box::pin(async move {
            let (client, connection) = server.connect_host(&server.settings.hosts[index]).await?;
            Ok(HostSession { server, client, connection })
        })
    }
}

impl HostSession {
    /// The host's certificate chain. Empty without TLS.
    #[must_use]
    pub fn certificates(&self) -> &[Validity] {
        self.server.presented.as_ref().and_then(|chain| chain.get()).map_or(&[], Vec::as_slice)
    }

    /// Runs a query that returns one text. After an error, the session must not be used again.
    pub async fn query_text(&mut self, sql: &str) -> Result<String, ServerError> {
        let query = pin!(self.client.query_typed(sql, &[]));
        let Either::Left((rows, _)) = select(query, &mut self.connection).await else {
            return Err(self.server.no_response());
        };
        let text = rows.and_then(|rows| rows.first().map_or(Ok(String::new()), |row| row.try_get(0)));
        text.map_err(|error| self.server.classify(error))
    }

    /// Ends the session, so that the server does not log a lost connection.
    pub async fn close(self) {
        drop(self.client);
        drop(self.connection.await);
    }
}
