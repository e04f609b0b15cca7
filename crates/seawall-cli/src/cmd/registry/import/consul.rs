//! Reads from the Consul that is being copied.

use std::collections::BTreeSet;
use std::path::PathBuf;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode};
use seawall_cluster::registry::{Request, index_of};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::report::Report;
use super::tables::{BUILTIN_POLICIES, has_other_grants};
use super::{ImportArgs, RESPONSE_BYTES_MAX, RESPONSE_TIMEOUT, has_no_acls, refusal, send};
use crate::cmd::http::{Address, ApiClient, HttpClient, Server, bearer, bearer_from_file};
use crate::cmd::registry::client::{RegistryClient, decode};
use crate::cmd::registry::{list, text};
use crate::exit::Failure;

/// Consul's name for results that lack what the token may not read.
const FILTERED: &str = "x-consul-results-filtered-by-acls";

/// How much of Consul the import's token may read.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Visibility {
    /// Everything. Holds the token's modify index, or 0 without ACLs.
    Full(u64),
    /// Possibly less.
    Partial,
}

/// Stands in for a cluster id, which Consul has only with its service mesh.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Identity {
    servers: BTreeSet<String>,
    catalog_index: u64,
}

impl Identity {
    /// Servers are replaced one at a time. The index reveals a rebuilt cluster whose server ids are configured.
    pub(super) fn continues(&self, earlier: &Identity) -> bool {
        earlier.servers.is_empty()
            || (!self.servers.is_disjoint(&earlier.servers) && self.catalog_index >= earlier.catalog_index)
    }
}

/// The source. It gets only its own token, never the registry's.
pub(super) struct Consul {
    client: RegistryClient,
    datacenter: Option<String>,
}

impl Consul {
    pub(super) fn new(http: HttpClient, address: &Address, args: &ImportArgs) -> Result<Consul, Failure> {
        let is_plain = address.to_string().starts_with("http://");
        let ca_file =
            args.from_ca_file.clone().or(variable("CONSUL_CACERT").filter(|_| !is_plain).map(PathBuf::from));
        if is_plain && ca_file.is_some() {
            return Err(Failure::Usage("--from-ca-file needs an https:// address".to_owned()));
        }
        let client =
            ApiClient::new(http, Server::at(address.clone(), ca_file.as_deref())?, token(args)?, false);
        Ok(Consul {
            client: RegistryClient(client.with_limits(RESPONSE_TIMEOUT, RESPONSE_BYTES_MAX)),
            datacenter: args.dc.clone(),
        })
    }

    pub(super) async fn send(&self, request: Request) -> Result<Response<Bytes>, Failure> {
        let sent = send(&self.client, request.consistent().datacenter(self.datacenter.as_deref())).await;
        sent.map_err(|failure| {
            // The client's advice is about the registry.
            let message = failure.to_string().replace("is `seawall up` running?", "is Consul running?");
            let message = message.replace("--ca-file or SEAWALL_CA_FILE", "--from-ca-file");
            Failure::Failed(message.replace("--addr", "--from").replace("`seawall status`", "Consul"))
        })
    }

    /// Reads a list or a map. Consul responds to a prefix without keys with 404, which gives `null`.
    pub(super) async fn get(&self, path: &str, report: &mut Report) -> Result<Value, Failure> {
        let response = self.send(Request::get(path)).await?;
        if response.headers().contains_key(FILTERED) {
            report.incomplete(path)?;
        }
        match response.status() {
            StatusCode::NOT_FOUND if path.starts_with("/v1/kv/") && index_of(&response).is_some() => {
                Ok(Value::Null)
            }
            StatusCode::OK if !response.body().is_empty() => decode(&response),
            _ => Err(self.failure(&response)),
        }
    }

    /// Fails unless the status is 200.
    pub(super) async fn fetch(&self, path: &str) -> Result<Response<Bytes>, Failure> {
        let response = self.send(Request::get(path)).await?;
        if response.status() == StatusCode::OK { Ok(response) } else { Err(self.failure(&response)) }
    }

    pub(super) async fn visibility(&self) -> Result<Visibility, Failure> {
        let response = self.send(Request::get("/v1/acl/token/self")).await?;
        let token = match response.status() {
            StatusCode::OK => decode(&response)?,
            _ if has_no_acls(&response) => return Ok(Visibility::Full(0)),
            _ => return Err(self.failure(&response)),
        };

        // A deny rule in any other policy would win over the builtin ones.
        let policies = list(&token["Policies"]);
        let is_builtin = |policy: &Value| BUILTIN_POLICIES.contains(&text(&policy["ID"]));
        if policies.is_empty() || !policies.iter().all(is_builtin) || has_other_grants(&token) {
            return Ok(Visibility::Partial);
        }
        Ok(token["ModifyIndex"].as_u64().map_or(Visibility::Partial, Visibility::Full))
    }

    pub(super) async fn identity(&self) -> Result<Identity, Failure> {
        let raft = decode(&self.fetch("/v1/operator/raft/configuration").await?)?;
        let catalog = self.fetch("/v1/catalog/services").await?;
        Ok(Identity {
            servers: list(&raft["Servers"]).iter().map(|server| text(&server["ID"]).to_owned()).collect(),
            catalog_index: index_of(&catalog).unwrap_or(0),
        })
    }

    pub(super) fn failure(&self, response: &Response<Bytes>) -> Failure {
        let fix = match response.status() {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => "pass Consul's token with --from-token-file",
            _ => "check --from and --dc",
        };
        self.client.0.server.failure(&refusal(response), fix)
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn token(args: &ImportArgs) -> Result<Option<HeaderValue>, Failure> {
    match args.from_token_file.clone().or(variable("CONSUL_HTTP_TOKEN_FILE").map(PathBuf::from)) {
        Some(file) => bearer_from_file(&file).map(Some),
        None => variable("CONSUL_HTTP_TOKEN").map(|token| bearer(&token, "CONSUL_HTTP_TOKEN")).transpose(),
    }
}
