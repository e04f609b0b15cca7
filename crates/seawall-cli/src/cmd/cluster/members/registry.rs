//! A blocking client for one of a cluster's registries, which uses any server that responds.

use std::cell::RefCell;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode};
use seawall_cluster::registry::{KeyPath, KeyValue, Request};
use seawall_cluster::tokens::PREFIX;
use seawall_deploy::directory::Manifest;
use seawall_net::access::Token;
use seawall_net::clock::SystemClock;
use seawall_net::resolve::with_port;
use seawall_operator::regions::topology::{Dcs, GLOBAL_RAFT_PORT, GLOBAL_REGISTRY_PORT};
use seawall_policy::Clock;
use serde_json::Value;

use super::config;
use super::membership::{Membership, Role};
use crate::cmd::http::bearer_from_file;
use crate::cmd::peers::{self, PeerClient};
use crate::config::Config;
use crate::exit::Failure;

/// Longer than the 7 s that the registry waits for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit of each step that waits for the cluster. It covers a lost primary's lease and the promotion after it.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(in crate::cmd::cluster) struct Registry {
    pub(super) dcs: Dcs,
    /// The one that last responded comes first.
    servers: RefCell<Vec<String>>,
    config: Config,
    token: HeaderValue,
}

impl Registry {
    /// Each region's registry, and then the global one.
    pub(in crate::cmd::cluster) fn all(
        dir: &Path,
        manifest: &Manifest,
        token_file: &Path,
    ) -> Result<Vec<Registry>, Failure> {
        let membership = Membership { manifest: manifest.clone(), topology: manifest.topology(dir)? };
        let config = config::load(dir, manifest)?;
        let token = bearer_from_file(token_file)?;

        let mut registries = Vec::new();
        for dcs in membership.regional_registries().into_iter().chain([Dcs::Global]) {
            let servers = membership.servers(&dcs);
            if !servers.is_empty() {
                registries.push(Registry {
                    dcs,
                    servers: servers.into(),
                    config: config.clone(),
                    token: token.clone(),
                });
            }
        }
        Ok(registries)
    }

    /// The role of its servers.
    pub(super) fn role(&self) -> Role {
        if self.dcs == Dcs::Global { Role::Global } else { Role::Seawall }
    }

    pub(super) fn peer_address(&self, host: &str) -> String {
        let regional = self.config.registry.cluster.listen.port();
        with_port(host, if self.dcs == Dcs::Global { GLOBAL_RAFT_PORT } else { regional })
    }

    /// Sends no more requests to `host`.
    pub(super) fn avoid(&self, host: &str) {
        self.servers.borrow_mut().retain(|server| server != host);
    }

    /// Empty if the name does not resolve.
    pub(super) fn resolve(&self, host: &str) -> Result<Vec<IpAddr>, Failure> {
        peers::run(&self.config, REQUEST_TIMEOUT, async |client| {
            client.resolve(host).await.unwrap_or_default()
        })
    }

    /// Shares a token, or its revocation.
    pub(in crate::cmd::cluster) fn put_token(&self, token: &Token) -> Result<(), Failure> {
        self.put_key(&format!("{PREFIX}{}", token.sha256), token.to_line())
    }

    pub(super) fn tokens(&self) -> Result<Vec<Token>, Failure> {
        Ok(self.keys(PREFIX)?.iter().filter_map(|entry| serde_json::from_slice(&entry.value).ok()).collect())
    }

    pub(super) fn keys(&self, prefix: &str) -> Result<Vec<KeyValue>, Failure> {
        let request = KeyPath::new(prefix).get().recurse().consistent();
        KeyValue::parse(&self.call(&request)?).map_err(Failure::Failed)
    }

    pub(super) fn put_key(&self, key: &str, value: String) -> Result<(), Failure> {
        self.write(&KeyPath::new(key).put(value)).map(drop)
    }

    pub(super) fn delete_key(&self, key: &str) -> Result<(), Failure> {
        self.write(&KeyPath::new(key).delete()).map(drop)
    }

    /// Returns false for a compare-and-set that changed nothing.
    pub(super) fn write(&self, request: &Request) -> Result<bool, Failure> {
        Ok(!self.call(request)?.body().starts_with(b"false"))
    }

    pub(super) fn get(&self, path: &str) -> Result<Value, Failure> {
        let response = self.call(&Request::get(path))?;
        serde_json::from_slice(response.body())
            .map_err(|error| Failure::Failed(format!("{self}: {path}: {error}")))
    }

    pub(super) fn list(&self, path: &str) -> Result<Vec<Value>, Failure> {
        Ok(self.get(path)?.as_array().cloned().unwrap_or_default())
    }

    /// A request may take effect on several servers, so it must be idempotent.
    fn call(&self, request: &Request) -> Result<Response<Bytes>, Failure> {
        let Request { method, path, body, .. } = request;
        let port =
            if self.dcs == Dcs::Global { GLOBAL_REGISTRY_PORT } else { self.config.registry.listen.port() };
        let send = async |client: &PeerClient, host: &str| {
            let addr = SocketAddr::new(client.resolve(host).await?[0], port);
            let response =
                client.call(addr, (method.clone(), path.as_str()), Some(&self.token), body.clone()).await?;
            if *method == Method::GET && response.status() == StatusCode::NOT_FOUND {
                return Ok(response);
            }
            peers::success(response).map(Response::new).map_err(|error| format!("{host}: {error}"))
        };

        let mut servers = self.servers.borrow_mut();
        let mut errors = Vec::new();
        for _ in 0..servers.len() {
            let host = servers[0].clone();
            match peers::run(&self.config, REQUEST_TIMEOUT, async |client| send(client, &host).await)? {
                Ok(response) => return Ok(response),
                Err(error) => errors.push(error),
            }
            servers.rotate_left(1);
        }
        Err(Failure::Failed(format!("cannot use {self}\n  {}", errors.join("\n  "))))
    }
}

impl fmt::Display for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.dcs {
            Dcs::Global => f.write_str("the global registry"),
            Dcs::Region(name) if name.is_empty() => f.write_str("the registry"),
            Dcs::Region(name) => write!(f, "the registry of {name}"),
        }
    }
}

/// Repeats `step` until it returns true. It is also repeated after an error, which an election can cause.
pub(in crate::cmd::cluster) fn repeat_until(
    goal: &str,
    mut step: impl FnMut() -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let clock = SystemClock::new();
    let deadline = clock.now() + STEP_TIMEOUT;
    loop {
        let cause = match step() {
            Ok(true) => return Ok(()),
            Ok(false) => String::new(),
            Err(error) => format!(": {error}"),
        };
        if clock.now() >= deadline {
            return Err(Failure::Failed(format!("timed out waiting until {goal}{cause}")));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
