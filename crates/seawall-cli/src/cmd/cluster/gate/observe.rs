//! Reads the state of both regions with Patroni's own token, which every region accepts.

use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, StatusCode};
use seawall_cluster::registry::{KeyPath, KeyValue};
use seawall_deploy::{directory, yaml};
use seawall_net::clock::SystemClock;
use seawall_net::endpoint::Endpoint;
use seawall_net::host::chain;
use seawall_net::tasks::Tasks;
use seawall_net::tls::ClientOptions;
use seawall_operator::regions::topology::{self, Cluster, Topology};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::decide::{self, State, Verdict};
use crate::cmd::http::bearer;
use crate::exit::Failure;

/// Within a region.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Covers a TLS handshake between regions.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the files on every call, because secrets and members can change during a wait.
pub(super) async fn check(config: &Path) -> Result<Verdict, Failure> {
    let text = directory::read(config)?;
    let get =
        |key| yaml::get(&text, key).ok_or_else(|| Failure::cannot_read(config, format!("it lacks {key}")));
    let scope = get("scope")?;

    let topology = Topology::read(&config.with_file_name(topology::FILE)).map_err(Failure::Config)?;
    let databases = topology.databases();
    let found = databases.iter().find_map(|database| match &database.clusters[..] {
        [own, other] if own.scope == scope => Some((database, own, other)),
        [other, own] if own.scope == scope => Some((database, own, other)),
        _ => None,
    });
    let (database, own, other) = found.ok_or_else(|| {
        Failure::Failed(format!("{scope} is not a cluster of one of two regions in {}", topology::FILE))
    })?;

    // Then the region was not down, or has passed the gate. A primary without its Patroni must get it back at once.
    if has_running_server(own, database.port).await {
        return Ok(Verdict::Start);
    }

    let registries = Registries {
        topology,
        ca_file: get("consul.cacert")?.into(),
        token: bearer(&get("consul.token")?, "consul.token")?,
    };
    let (own_state, other_state) = tokio::join!(registries.state(own), registries.state(other));
    Ok(decide::verdict(&own_state, &other_state, *own == database.clusters[0]))
}

/// The leader key cannot tell, because it survives a power cut of the whole region.
async fn has_running_server(cluster: &Cluster, port: u16) -> bool {
    let attempts = cluster.members.iter().map(|member| TcpStream::connect((member.host.as_str(), port)));
    let any_accepts = FuturesUnordered::from_iter(attempts).any(|attempt| ready(attempt.is_ok()));
    timeout(CONNECT_TIMEOUT, any_accepts).await.unwrap_or(false)
}

struct Registries {
    topology: Topology,
    ca_file: PathBuf,
    token: HeaderValue,
}

impl Registries {
    /// From the first server that can tell.
    async fn state(&self, cluster: &Cluster) -> State {
        let servers = self.topology.registry_addresses(&cluster.dcs);
        let reads = servers.iter().map(|server| timeout(READ_TIMEOUT, self.read(server, cluster)));
        let mut reads = FuturesUnordered::from_iter(reads);

        let mut problems = Vec::new();
        while let Some(result) = reads.next().await {
            match result {
                Ok(Ok(state)) => return state,
                Ok(Err(error)) => problems.push(error.to_string()),
                Err(_) => problems.push("no response".to_owned()),
            }
        }
        // A changed reason is logged, and the order of the responses is no change.
        problems.sort();
        State::Unknown(problems.join("; "))
    }

    async fn read(&self, server: &str, cluster: &Cluster) -> Result<State, Failure> {
        let options = ClientOptions { ca_file: Some(self.ca_file.clone()), ..ClientOptions::default() };
        let clock = Arc::new(SystemClock::new());
        let endpoint =
            Endpoint::new(&format!("https://{server}"), options, clock, Tasks::new(Handle::current()))
                .map_err(|error| Failure::Failed(chain(&error)))?;

        let request = Request::get(KeyPath::new(&cluster.key("config")).get().consistent().path)
            .header(AUTHORIZATION, &self.token)
            .body(Bytes::new())
            .map_err(Failure::internal)?;
        let response = endpoint.send(request).await.map_err(|error| Failure::Failed(error.reason))?;
        if !matches!(response.status(), StatusCode::OK | StatusCode::NOT_FOUND) {
            return Err(Failure::Failed(format!("{server} responded with {}", response.status())));
        }

        let Some(entry) = KeyValue::parse(&response).map_err(Failure::Failed)?.pop() else {
            return Ok(State::Absent);
        };
        let config: Value = serde_json::from_slice(&entry.value).unwrap_or_default();
        Ok(if config["standby_cluster"]["host"].is_string() { State::Fenced } else { State::Open })
    }
}
