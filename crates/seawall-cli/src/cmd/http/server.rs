//! Selects the server that a command talks to, connects to it, and explains why that failed.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use clap::Args;
use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;
use seawall_net::client::Client;
use seawall_net::host::chain;
use seawall_net::tls::{ClientOptions, client_config};
use seawall_net::transport::{Connector, Stream};

use super::{Address, bearer_from_file};
use crate::cmd::terminal::escape;
use crate::config::{Config, ConfigSource};
use crate::exit::Failure;

const CA_VARIABLE: &str = "SEAWALL_CA_FILE";
const TOKEN_VARIABLE: &str = "SEAWALL_TOKEN_FILE";
/// For one address of a host, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

// The flags of every client command. Clap would show a doc comment as the command's description.
#[derive(Args)]
pub(crate) struct ServerArgs {
    /// Server, as HOST:PORT, http://HOST[:PORT] or https://HOST[:PORT] (default: from the configuration)
    #[arg(long, alias = "server", value_name = "ADDR", global = true)]
    #[allow(rustdoc::bare_urls, rustdoc::broken_intra_doc_links, reason = "help text")]
    pub(crate) addr: Option<Address>,
    /// PEM file with the CAs to trust; with it, HOST:PORT means https (default: SEAWALL_CA_FILE, else the
    /// system's roots)
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) ca_file: Option<PathBuf>,
    /// File containing the token to authenticate with (default: SEAWALL_TOKEN_FILE)
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) token_file: Option<PathBuf>,
}

impl ServerArgs {
    /// The server at `--addr`, or else the port of the configuration that `listen` selects.
    pub(crate) fn server(
        &self,
        source: &ConfigSource,
        listen: impl FnOnce(&Config) -> SocketAddr,
    ) -> Result<Server, Failure> {
        let ca_file = self.ca_file.as_deref();
        match &self.addr {
            Some(address) => Server::at(address.clone(), ca_file),
            None => source
                .load_for_client()
                .and_then(|config| Server::configured(&config, listen(&config), ca_file)),
        }
    }

    /// The file with the API token. Not for a chat or feed user's token, which the variable never holds.
    pub(crate) fn api_token_file(&self) -> Option<PathBuf> {
        self.token_file.clone().or_else(|| path_from_env(TOKEN_VARIABLE))
    }

    /// The API token as an `Authorization` header.
    pub(crate) fn token(&self) -> Result<Option<HeaderValue>, Failure> {
        self.api_token_file().as_deref().map(bearer_from_file).transpose()
    }
}

fn path_from_env(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// An address and how to connect to it. Clones share their connections.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) address: Address,
    pub(crate) connector: Connector,
    pub(super) pool: Arc<OnceLock<Client>>,
    /// The host's address that worked last.
    reachable: Arc<Mutex<Option<SocketAddr>>>,
}

/// A failed attempt on one of a host's addresses.
pub(super) enum AttemptError {
    /// Nothing was sent, so the next address may be tried.
    Unsent(Failure),
    Sent(Failure),
}

impl Server {
    /// A server that the user named. `ca_file` is the value of `--ca-file`.
    pub(crate) fn at(address: Address, ca_file: Option<&Path>) -> Result<Server, Failure> {
        let trusted = ca_file.map(Path::to_owned).or_else(|| path_from_env(CA_VARIABLE));
        if address.is_https.unwrap_or(trusted.is_some()) {
            let name = address.name().to_owned();
            Server::encrypted(address, name, trusted)
        } else {
            Server::plain(address, ca_file)
        }
    }

    /// A server outside the installation, whose certificate is checked against the system's roots.
    #[cfg(feature = "chat")]
    pub(crate) fn public(address: Address) -> Result<Server, Failure> {
        let name = address.name().to_owned();
        if address.is_https == Some(true) {
            Server::encrypted(address, name, None)
        } else {
            Server::plain(address, None)
        }
    }

    /// A port of a process that runs with `config` or shares its `[tls]` section. The certificate is checked for
    /// the peer name, because it need not list the address.
    pub(crate) fn configured(
        config: &Config,
        mut listen: SocketAddr,
        ca_file: Option<&Path>,
    ) -> Result<Server, Failure> {
        if listen.ip().is_unspecified() {
            listen.set_ip(if listen.is_ipv4() {
                Ipv4Addr::LOCALHOST.into()
            } else {
                Ipv6Addr::LOCALHOST.into()
            });
        }
        match config.tls.files() {
            Some(tls) => {
                let trusted = ca_file.map_or(tls.ca_file, Path::to_owned);
                Server::encrypted(listen.into(), tls.peer_name, Some(trusted))
            }
            None => Server::plain(listen.into(), ca_file),
        }
    }

    fn plain(address: Address, ca_file: Option<&Path>) -> Result<Server, Failure> {
        if ca_file.is_some() {
            return Err(Failure::Usage(format!(
                "--ca-file needs an https:// address, but the server is {address}"
            )));
        }
        Ok(Server::new(address, Connector::default()))
    }

    fn encrypted(mut address: Address, name: String, ca_file: Option<PathBuf>) -> Result<Server, Failure> {
        address.is_https = Some(true);
        let invalid = Failure::Usage(format!("{name} is not a valid name for a certificate"));
        let name = name.try_into().map_err(|_| invalid)?;
        let config = client_config(&ClientOptions { ca_file, ..ClientOptions::default() });
        Ok(Server::new(address, Connector::tls(config.map_err(|e| Failure::Failed(e.to_string()))?, name)))
    }

    fn new(address: Address, connector: Connector) -> Server {
        Server { address, connector, pool: Arc::default(), reachable: Arc::default() }
    }

    pub(crate) fn is_tls(&self) -> bool {
        self.address.is_https == Some(true)
    }

    /// The URL of a page on this server.
    pub(crate) fn url(&self, path: &str) -> String {
        format!("{}://{}{path}", if self.is_tls() { "https" } else { "http" }, self.address.authority())
    }

    /// Opens a connection outside the pool. Also returns the address that accepted it.
    pub(crate) async fn connect(&self) -> Result<(Stream, SocketAddr), Failure> {
        let connect = |addr| async move {
            match tokio::time::timeout(CONNECT_TIMEOUT, self.connector.connect(addr)).await {
                Ok(Ok(stream)) => Ok((stream, addr)),
                Ok(Err(error)) => Err(self.connect_error(&error)),
                Err(_) => Err(self.connect_error(&io::ErrorKind::TimedOut.into())),
            }
        };
        self.try_addresses(connect).await
    }

    /// Runs `attempt` on the host's addresses until one is reached, starting with the one that worked last.
    pub(super) async fn try_addresses<T, F: Future<Output = Result<T, AttemptError>>>(
        &self,
        attempt: impl Fn(SocketAddr) -> F,
    ) -> Result<T, Failure> {
        let reachable = || self.reachable.lock();
        let (last, mut failure) = (*reachable(), None);
        if let Some(addr) = last {
            match attempt(addr).await {
                Ok(done) => return Ok(done),
                Err(AttemptError::Sent(failure)) => return Err(failure),
                Err(AttemptError::Unsent(unsent)) => failure = Some(unsent),
            }
        }
        let unresolved = |cause: &dyn fmt::Display| {
            self.failure(&format!("cannot resolve {}: {cause}", self.address.name()), "check the host name")
        };
        let candidates = self.address.resolve().await.map_err(|error| unresolved(&error))?;
        for addr in candidates.into_iter().filter(|addr| Some(*addr) != last) {
            match attempt(addr).await {
                Ok(done) => {
                    *reachable() = Some(addr);
                    return Ok(done);
                }
                Err(AttemptError::Sent(failure)) => return Err(failure),
                Err(AttemptError::Unsent(unsent)) => failure = failure.or(Some(unsent)),
            }
        }
        Err(failure.unwrap_or_else(|| unresolved(&"it has no address")))
    }

    /// A failed handshake ends the search: its cause says more than another address's refusal would.
    pub(super) fn connect_error(&self, error: &io::Error) -> AttemptError {
        let cause = format!("cannot connect: {error}");
        let plain = format!("use --addr http://{}", self.address.host_and_port());
        let handshake_fixes = [
            ("unknown CA", "pass the server's CA with --ca-file or SEAWALL_CA_FILE"),
            ("has expired", "renew the server's certificate, or check this machine's clock"),
            ("for the host name", "use a name that the server's certificate lists"),
            ("does not speak TLS", &plain),
            ("TLS:", "check the server's TLS settings"),
        ];
        if let Some((_, fix)) = handshake_fixes.iter().find(|(text, _)| cause.contains(text)) {
            return AttemptError::Sent(self.failure(&cause, fix));
        }
        let fix = match error.kind() {
            io::ErrorKind::ConnectionRefused => "is `seawall up` running?",
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => "check that the port speaks TLS",
            _ => "check the address, the network and the firewall",
        };
        AttemptError::Unsent(self.failure(&cause, fix))
    }

    /// Explains a failure on an established connection.
    pub(crate) fn exchange_error(&self, error: &dyn std::error::Error) -> Failure {
        let fix = if self.is_tls() { "" } else { ", and use https:// if the port speaks TLS" };
        self.failure(&chain(error), &format!("check the server's log{fix}"))
    }

    /// Fails if this is the response of a TLS port to a request without TLS.
    pub(crate) fn check_scheme(&self, status: StatusCode, body: &[u8]) -> Result<(), Failure> {
        let code = || serde_json::from_slice::<serde_json::Value>(body).ok()?.pointer("/error/code").cloned();
        if status == StatusCode::BAD_REQUEST && code().is_some_and(|code| code == "tls_required") {
            let fix = format!("use --addr https://{}", self.address.host_and_port());
            return Err(self.failure("this port speaks TLS", &fix));
        }
        Ok(())
    }

    pub(crate) fn failure(&self, cause: &str, fix: &str) -> Failure {
        Failure::Failed(format!("{self}: {}; {fix}", escape(cause)))
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}
