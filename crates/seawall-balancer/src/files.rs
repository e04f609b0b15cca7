//! Loads the files that the configuration names: certificates, keys and authorities. All of it blocks.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::{ClientConfig, ServerConfig};
use seawall_net::host::chain;
use seawall_net::tls::{
    self, Certificate, Certificates, ClientAuth, ClientOptions, ServerOptions, TicketKeys, TlsError,
};
use seawall_policy::Clock;

use crate::config::{self, Config, ListenerProtocol, PoolProtocol};
use crate::error_page::{self, ErrorPages};
use crate::{geodns, resumption};

/// A file's inode, size and change time, which differ after it is edited or replaced.
type Stamp = Option<(u64, u64, i64, i64)>;

fn stamp(path: &Path) -> Stamp {
    path.metadata().ok().map(|file| (file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
}

/// The TLS state that outlives configuration changes.
#[derive(Clone)]
pub struct TlsState {
    /// What every `https` listener serves. Replaced in place.
    pub certificates: Arc<Certificates>,
    /// For a configuration without `ticket_key_file`.
    random_tickets: Arc<TicketKeys>,
    clock: Arc<dyn Clock>,
}

impl TlsState {
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> TlsState {
        TlsState { certificates: Arc::default(), random_tickets: TicketKeys::random(clock.clone()), clock }
    }
}

/// The contents of one configuration's files.
#[derive(Default)]
pub struct Files {
    pub certificates: Vec<Certificate>,
    /// By listener name.
    servers: HashMap<String, Arc<ServerConfig>>,
    pub error_pages: Arc<ErrorPages>,
    pub(crate) geodns: Option<Arc<geodns::Loaded>>,
    /// By pool name.
    clients: HashMap<String, (ClientOptions, Arc<ClientConfig>)>,
    /// For connections to the ACME directory, and for its TLS-ALPN-01 validation.
    acme: Option<(Arc<ClientConfig>, Arc<ServerConfig>)>,
    stamps: HashMap<PathBuf, Stamp>,
}

impl Files {
    /// Loads everything that `config` names. A pool whose TLS settings and files are as in `previous` keeps its
    /// client configuration, and with it its connections.
    ///
    /// # Errors
    /// Every file that is missing or invalid, each with its key.
    pub fn load(config: &Config, state: &TlsState, previous: &Files) -> Result<Files, Vec<String>> {
        // Opening a named pipe would block for ever.
        if let Some(path) = paths(config).find(|path| path.metadata().is_ok_and(|file| !file.is_file())) {
            return Err(vec![format!("balancer: {} is not a regular file; check its path", path.display())]);
        }
        // Before reading, so that a file that changes meanwhile is loaded again.
        let stamps = paths(config).map(|path| (path.clone(), stamp(path))).collect();
        let (mut files, mut errors) = (Files { stamps, ..Files::default() }, Vec::new());
        let mut report =
            |key: String, error: TlsError| errors.push(format!("balancer.{key}: {}", chain(&error)));
        for (i, config::Certificate { cert_file, key_file }) in config.certificate.iter().enumerate() {
            match Certificate::load(cert_file, key_file.as_ref().unwrap_or(cert_file)) {
                Ok(certificate) => files.certificates.push(certificate),
                Err(error) => report(format!("certificate[{i}]"), error),
            }
        }
        let mut tickets = state.random_tickets.clone();
        if !config.ticket_key_file.as_os_str().is_empty() {
            match TicketKeys::load(&config.ticket_key_file, state.clock.clone()) {
                Ok(loaded) => tickets = loaded,
                Err(error) => report("ticket_key_file".to_owned(), error),
            }
        }
        let https = config
            .listener
            .iter()
            .enumerate()
            .filter(|(_, listener)| listener.protocol == ListenerProtocol::Https);
        for (i, listener) in https {
            let required = listener.client_auth != Some(config::ClientAuth::Optional);
            let options = ServerOptions {
                certificates: state.certificates.clone(),
                tickets: tickets.clone(),
                client_auth: listener.client_ca_file.clone().map(|ca_file| ClientAuth { ca_file, required }),
                alpn: vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()],
            };
            match tls::server_config(&options) {
                Ok(mut server) => {
                    if options.client_auth.is_some() {
                        resumption::limit_to_certificate_lifetime(&mut server, state.clock.clone());
                    }
                    files.servers.insert(listener.name.clone(), server);
                }
                Err(error) => report(format!("listener[{i}].client_ca_file"), error),
            }
        }
        for (name, pool) in &config.pool {
            let Some(tls) = &pool.tls else { continue };
            let options = client_options(tls, pool.protocol);
            let is_unchanged =
                pool_paths(tls).all(|path| previous.stamps.get(path) == files.stamps.get(path));
            let kept = previous.clients.get(name).filter(|(before, _)| is_unchanged && *before == options);
            match kept.map_or_else(|| tls::client_config(&options), |(_, client)| Ok(client.clone())) {
                Ok(client) => drop(files.clients.insert(name.clone(), (options, client))),
                Err(error) => report(format!("pool.{name}.tls"), error),
            }
        }
        match config.acme.as_ref().map(|acme| acme_tls(acme, state)).transpose() {
            Ok(acme) => files.acme = acme,
            Err(error) => report("acme.ca_file".to_owned(), error),
        }
        files.error_pages = Arc::new(ErrorPages::load(config, &mut errors));
        if let Some(config) = &config.geodns {
            let is_unchanged = config.paths().all(|path| previous.stamps.get(path) == files.stamps.get(path));
            match geodns::Loaded::new(config, previous.geodns.as_deref().filter(|_| is_unchanged)) {
                Ok(loaded) => files.geodns = Some(Arc::new(loaded)),
                Err(problems) => {
                    errors.extend(problems.iter().map(|problem| format!("balancer.geodns.{problem}")))
                }
            }
        }
        if errors.is_empty() { Ok(files) } else { Err(errors) }
    }

    /// Whether any file has changed since it was loaded.
    #[must_use]
    pub fn are_outdated(&self) -> bool {
        self.stamps.iter().any(|(path, loaded)| stamp(path) != *loaded)
    }

    #[must_use]
    pub fn listener_tls(&self, listener: &str) -> Option<&Arc<ServerConfig>> {
        self.servers.get(listener)
    }

    #[must_use]
    pub fn pool_tls(&self, pool: &str) -> Option<&Arc<ClientConfig>> {
        self.clients.get(pool).map(|(_, client)| client)
    }

    pub(crate) fn acme_client_tls(&self) -> Option<&Arc<ClientConfig>> {
        self.acme.as_ref().map(|(client, _)| client)
    }

    pub(crate) fn acme_challenge_tls(&self) -> Option<&Arc<ServerConfig>> {
        self.acme.as_ref().map(|(_, server)| server)
    }
}

fn acme_tls(
    acme: &config::Acme,
    state: &TlsState,
) -> Result<(Arc<ClientConfig>, Arc<ServerConfig>), TlsError> {
    let client = ClientOptions { ca_file: acme.ca_file.clone(), ..ClientOptions::default() };
    let server = ServerOptions {
        certificates: state.certificates.clone(),
        tickets: state.random_tickets.clone(),
        client_auth: None,
        alpn: vec![tls::ACME_ALPN.to_vec()],
    };
    Ok((tls::client_config(&client)?, tls::server_config(&server)?))
}

fn client_options(tls: &config::PoolTls, protocol: PoolProtocol) -> ClientOptions {
    ClientOptions {
        ca_file: tls.ca_file.clone(),
        identity: tls
            .cert_file
            .as_ref()
            .map(|cert| (cert.clone(), tls.key_file.as_ref().unwrap_or(cert).clone())),
        insecure_skip_verify: tls.insecure_skip_verify,
        alpn: if protocol == PoolProtocol::Http2 { vec![b"h2".to_vec()] } else { Vec::new() },
    }
}

fn pool_paths(tls: &config::PoolTls) -> impl Iterator<Item = &PathBuf> {
    [&tls.ca_file, &tls.cert_file, &tls.key_file].into_iter().flatten()
}

fn paths(config: &Config) -> impl Iterator<Item = &PathBuf> {
    let certificates = config.certificate.iter().flat_map(|c| c.key_file.iter().chain([&c.cert_file]));
    let authorities = config.listener.iter().filter_map(|listener| listener.client_ca_file.as_ref());
    let pools = config.pool.values().filter_map(|pool| pool.tls.as_ref()).flat_map(pool_paths);
    let acme = config.acme.iter().flat_map(|acme| &acme.ca_file);
    let pools = pools.chain(error_page::paths(config).map(|(_, path)| path));
    let pools = pools.chain(config.geodns.iter().flat_map(|geodns| geodns.paths()));
    certificates.chain(authorities).chain(pools).chain(acme).chain([&config.ticket_key_file])
}
