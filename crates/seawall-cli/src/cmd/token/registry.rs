//! Tokens in a cluster's registry.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use seawall_cluster::registry::{KeyPath, KeyValue, RegistryApi, Request};
use seawall_cluster::tokens::PREFIX;
use seawall_net::access::Token;
use serde::Deserialize;

use super::Store;
use crate::cmd::http::{ApiClient, ServerArgs, block_on, decode as decode_json, encode_segment};
use crate::cmd::registry::client::{RegistryClient, decode};
use crate::config::ConfigSource;
use crate::exit::Failure;

/// Longer than the 7 s that the registry itself waits for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct RegistryStore<'a> {
    remote: &'a ServerArgs,
    source: &'a ConfigSource,
    /// The server's own is the empty name.
    datacenters: Vec<String>,
}

impl<'a> RegistryStore<'a> {
    pub(super) fn open(
        remote: &'a ServerArgs,
        source: &'a ConfigSource,
        all_datacenters: bool,
    ) -> Result<RegistryStore<'a>, Failure> {
        let mut store = RegistryStore { remote, source, datacenters: vec![String::new()] };
        if all_datacenters {
            let names = decode(&store.call(Request::get("/v1/catalog/datacenters"))?)?;
            store.datacenters = serde_json::from_value(names)
                .map_err(|error| Failure::Failed(format!("invalid list of datacenters: {error}")))?;
        }
        Ok(store)
    }

    fn call_in(&self, datacenter: &str, request: Request) -> Result<Response<Bytes>, Failure> {
        let is_read = request.method == Method::GET;
        let name = Some(datacenter).filter(|name| !name.is_empty());
        let response = self.call(request.datacenter(name))?;

        match decode(&response) {
            Ok(_) => Ok(response),
            Err(_) if is_read && response.status() == StatusCode::NOT_FOUND => Ok(response),
            Err(failure) if datacenter.is_empty() => Err(failure),
            Err(failure) => {
                Err(Failure::Failed(format!("datacenter {}: {failure}", encode_segment(datacenter))))
            }
        }
    }

    fn call(&self, request: Request) -> Result<Response<Bytes>, Failure> {
        let server = self.remote.server(self.source, |config| config.registry.listen)?;
        block_on(REQUEST_TIMEOUT, async |http| {
            RegistryClient(ApiClient::new(http, server, self.remote.token()?, false)).execute(request).await
        })
    }
}

/// The response of `/-/tokens`.
#[derive(Deserialize)]
struct LocalTokens {
    file: Vec<Token>,
    shared: bool,
}

impl Store for RegistryStore<'_> {
    /// Includes the tokens in the server's file, so that those can be revoked for the whole cluster too.
    fn list(&mut self) -> Result<Vec<Token>, Failure> {
        let LocalTokens { file, shared } = decode_json(&self.call(Request::get("/-/tokens"))?)?;
        if !shared {
            return Err(Failure::Failed(
                "this server ignores tokens in the registry; use --file FILE, or set exposure.shared_tokens = true".into(),
            ));
        }
        let mut tokens = Vec::new();
        for datacenter in &self.datacenters {
            let request = KeyPath::new(PREFIX).get().recurse();
            let entries = KeyValue::parse(&self.call_in(datacenter, request)?).map_err(Failure::Failed)?;
            let mut own = file.clone();
            own.extend(entries.iter().filter_map(|entry| serde_json::from_slice(&entry.value).ok()));
            // Of several records of one token, a revoked one counts.
            own.sort_by_key(|token| (token.sha256.clone(), !token.revoked));
            own.dedup_by(|a, b| a.sha256 == b.sha256);
            tokens.extend(own);
        }
        // It is valid while any datacenter accepts it, so a revocation that failed halfway can be repeated.
        tokens.sort_by_key(|token| (token.sha256.clone(), token.revoked));
        tokens.dedup_by(|a, b| a.sha256 == b.sha256);
        tokens.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(tokens)
    }

    /// The key is the hash, so a new token of the same name never replaces the record of a revoked one.
    fn put(&mut self, token: &Token) -> Result<(), Failure> {
        let key = KeyPath::new(&format!("{PREFIX}{}", token.sha256));
        let put = |datacenter: &String| self.call_in(datacenter, key.put(token.to_line())).map(drop);
        self.datacenters.iter().try_for_each(put)
    }
}
