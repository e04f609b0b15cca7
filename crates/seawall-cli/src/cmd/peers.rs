//! Runs a command that calls a cluster's processes with the configuration's certificate.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use seawall_net::client::Client;
use seawall_net::clock::SystemClock;
use seawall_net::tasks::Tasks;
use seawall_net::tls::NodeTls;
use seawall_net::transport::Connector;
pub(super) use seawall_operator::peers::PeerClient;

use super::terminal::escape;
use crate::config::Config;
use crate::exit::Failure;

/// Runs `command` on a single-threaded runtime. `timeout` is that of each name lookup and each request.
pub(super) fn run<T>(
    config: &Config,
    timeout: Duration,
    command: impl AsyncFnOnce(&PeerClient) -> T,
) -> Result<T, Failure> {
    let clock = Arc::new(SystemClock::new());
    let tls = config.tls.files().map(|files| NodeTls::load(files, clock.clone())).transpose();
    let tls = tls.map_err(|error| Failure::Failed(format!("tls: {error}")))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Failure::Failed(format!("cannot start a runtime: {e}")))?;
    let client =
        Client::with_connector(clock.clone(), Tasks::new(runtime.handle().clone()), Connector::peers(tls));
    Ok(runtime.block_on(command(&PeerClient::new(client, clock, timeout))))
}

/// The body of a successful response, or its error text, escaped for a terminal.
pub(super) fn success(response: Response<Bytes>) -> Result<Bytes, String> {
    seawall_operator::peers::success(response).map_err(|error| escape(&error))
}
