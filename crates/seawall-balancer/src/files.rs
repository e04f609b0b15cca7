//! Loads the files that the configuration names: certificates, keys and authorities. All of it blocks.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::{ClientConfig, ServerConfig};
use seawall_net::host::chain;
use seawall_net::key_ring::KeyRing;
use seawall_net::tls::{
    self, Certificate, Certificates, ClientAuth, ClientOptions, ServerOptions, TicketKeys, TlsError,
};
use seawall_policy::Clock;

use crate::config::{self, Config, ListenerProtocol, PoolProtocol};
use crate::error_page::{self, ErrorPages};
use crate::{auth, geodns, resumption};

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
    pub(crate) acme_key: Option<KeyRing>,
    pub(crate) passwords: auth::PasswordFiles,
    tickets: Option<Arc<TicketKeys>>,
    stamps: HashMap<PathBuf, Stamp>,
    /// The files that could not be loaded, each with its key.
    pub(crate) errors: Vec<String>,
}

impl Files {
    /// Loads everything that `config` names. A pool whose TLS settings and files are as in `previous` keeps its
    /// client configuration, and with it its connections.
    ///
    /// # Errors
    /// Every file that is missing or invalid, each with its key.
    pub fn load(config: &Config, state: &TlsState, previous: &Files) -> Result<Files, Vec<String>> {
        let files = Files::reload(config, state, previous)?;
        if files.errors.is_empty() { Ok(files) } else { Err(files.errors) }
    }

    /// Like [`Files::load`], for the configuration of `previous`. A missing or invalid file keeps its previous
    /// contents and is listed in `errors`, so that it does not hold back the changes of other files.
    pub(crate) fn reload(config: &Config, state: &TlsState, previous: &Files) -> Result<Files, Vec<String>> {
        // Opening a named pipe would block for ever. A directory only fails to load.
        let is_special = |file: std::fs::Metadata| !file.is_file() && !file.is_dir();
        if let Some(path) = paths(config).find(|path| path.metadata().is_ok_and(is_special)) {
            return Err(vec![format!("balancer: {} is not a regular file; check its path", path.display())]);
        }

        // Before reading, so that a file that changes meanwhile is loaded again.
        let stamps = paths(config).map(|path| (path.clone(), stamp(path))).collect();
        let mut files = Files { stamps, ..Files::default() };

        files.load_certificates(config, previous);
        files.load_listeners(config, state, previous);
        files.load_pools(config, previous);
        files.load_acme(config, state, previous);
        files.error_pages = Arc::new(ErrorPages::load(config, &previous.error_pages, &mut files.errors));
        files.passwords = auth::PasswordFiles::load(config, &mut files.errors);
        files.load_geodns(config, previous);
        Ok(files)
    }

    fn load_certificates(&mut self, config: &Config, previous: &Files) {
        for (i, config::Certificate { cert_file, key_file }) in config.certificate.iter().enumerate() {
            let loaded = Certificate::load(cert_file, key_file.as_ref().unwrap_or(cert_file));
            let certificate = self.accept(&format!("certificate[{i}]"), loaded, previous.certificates.get(i));
            self.certificates.extend(certificate);
        }
    }

    fn load_listeners(&mut self, config: &Config, state: &TlsState, previous: &Files) {
        if !config.ticket_key_file.as_os_str().is_empty() {
            let loaded = TicketKeys::load(&config.ticket_key_file, state.clock.clone());
            self.tickets = self.accept("ticket_key_file", loaded, previous.tickets.as_ref());
        }
        let tickets = self.tickets.as_ref().unwrap_or(&state.random_tickets).clone();

        for (i, listener) in config.listener.iter().enumerate() {
            if listener.protocol != ListenerProtocol::Https {
                continue;
            }

            let key = format!("listener[{i}].client_ca_file");
            let loaded = server_config(listener, state, &tickets);
            if let Some(server) = self.accept(&key, loaded, previous.servers.get(&listener.name)) {
                self.servers.insert(listener.name.clone(), server);
            }
        }
    }

    fn load_pools(&mut self, config: &Config, previous: &Files) {
        for (name, pool) in &config.pool {
            let Some(tls) = &pool.tls else { continue };
            let key = format!("pool.{name}.tls");
            let options = client_options(tls, pool.protocol);
            let before = previous.clients.get(name).filter(|(before, _)| *before == options);
            let before = before.map(|(_, client)| client);

            let kept = before.filter(|_| self.may_reuse(previous, &key, pool_paths(tls)));
            let loaded = kept.map_or_else(|| tls::backend_config(&options), |client| Ok(client.clone()));
            if let Some(client) = self.accept(&key, loaded, before) {
                self.clients.insert(name.clone(), (options, client));
            }
        }
    }

    fn load_acme(&mut self, config: &Config, state: &TlsState, previous: &Files) {
        let Some(acme) = &config.acme else { return };
        self.acme = self.accept("acme.ca_file", acme_tls(acme, state), previous.acme.as_ref());

        if let Some(program) = &acme.dns_hook {
            self.accept("acme.dns_hook", crate::acme::check_hook(program), None);
        }
        if let Some(file) = &acme.shared_key_file {
            let loaded = crate::acme::read_shared_key(file);
            self.acme_key = self.accept("acme.shared_key_file", loaded, previous.acme_key.as_ref());
        }
    }

    fn load_geodns(&mut self, config: &Config, previous: &Files) {
        let Some(config) = &config.geodns else { return };
        let kept = previous.geodns.as_deref().filter(|_| self.may_reuse(previous, "geodns", config.paths()));
        self.geodns = match geodns::Loaded::new(config, kept) {
            Ok(loaded) => Some(Arc::new(loaded)),
            Err(problems) => {
                self.errors.extend(problems.iter().map(|problem| format!("balancer.geodns.{problem}")));
                previous.geodns.clone()
            }
        };
    }

    /// Returns the loaded value, or records the error under `key` and returns the previous value.
    fn accept<T: Clone, E: std::error::Error + 'static>(
        &mut self,
        key: &str,
        loaded: Result<T, E>,
        previous: Option<&T>,
    ) -> Option<T> {
        if let Err(error) = &loaded {
            self.errors.push(format!("balancer.{key}: {}", chain(error)));
        }
        loaded.ok().or_else(|| previous.cloned())
    }

    /// Whether `previous` holds the current contents of `paths`, which are the files of `key`.
    fn may_reuse<'a>(
        &self,
        previous: &Files,
        key: &str,
        mut paths: impl Iterator<Item = &'a PathBuf>,
    ) -> bool {
        let prefix = format!("balancer.{key}");
        let was_rejected = previous.errors.iter().any(|error| error.starts_with(&prefix));
        !was_rejected && paths.all(|path| previous.stamps.get(path) == self.stamps.get(path))
    }

    /// Whether two loads of one configuration saw the same files and had the same errors.
    pub(crate) fn is_same_as(&self, other: &Files) -> bool {
        self.stamps == other.stamps && self.errors == other.errors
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

fn server_config(
    listener: &config::Listener,
    state: &TlsState,
    tickets: &Arc<TicketKeys>,
) -> Result<Arc<ServerConfig>, TlsError> {
    let required = listener.client_auth != Some(config::ClientAuth::Optional);
    let options = ServerOptions {
        certificates: state.certificates.clone(),
        tickets: tickets.clone(),
        client_auth: listener.client_ca_file.clone().map(|ca_file| ClientAuth { ca_file, required }),
        alpn: vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()],
    };

    let mut server = tls::frontend_config(&options, &listener.handshake_policy())?;
    if options.client_auth.is_some() {
        resumption::limit_to_certificate_lifetime(&mut server, state.clock.clone());
    }
    Ok(server)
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
    let acme = config.acme.iter().flat_map(|acme| [&acme.ca_file, &acme.shared_key_file, &acme.dns_hook]);
    let pools = pools.chain(error_page::paths(config).map(|(_, path)| path));
    let pools = pools.chain(config.geodns.iter().flat_map(|geodns| geodns.paths()));
    certificates
        .chain(authorities)
        .chain(pools)
        .chain(acme.flatten())
        .chain(auth::paths(config))
        .chain([&config.ticket_key_file])
}
