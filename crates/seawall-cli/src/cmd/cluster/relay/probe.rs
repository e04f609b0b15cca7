//! Finds the listed registry servers that are ready.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Request, Uri};
use seawall_deploy::directory;
use seawall_net::clock::SystemClock;
use seawall_net::endpoint::Endpoint;
use seawall_net::host::chain;
use seawall_net::resolve::is_host_and_port;
use seawall_net::tasks::Tasks;
use seawall_net::tls::ClientOptions;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{RelayArgs, Usable};
use crate::exit::Failure;

/// With the timeout, a silent server is left within 2 s: a third of Patroni's `retry_timeout`.
const INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_millis(1_500);
const SERVERS_MAX: usize = 64;

pub(super) struct Prober<'a> {
    args: &'a RelayArgs,
    tasks: Tasks,
    servers: Vec<Server>,
}

impl Prober<'_> {
    pub(super) fn new(args: &RelayArgs) -> Result<Prober<'_>, Failure> {
        let mut prober = Prober { args, tasks: Tasks::new(Handle::current()), servers: Vec::new() };
        prober.load()?;
        Ok(prober)
    }

    /// Never returns.
    pub(super) async fn run(mut self, usable: watch::Sender<Usable>) {
        let mut was_loaded = true;
        loop {
            join_all(self.servers.iter_mut().map(Server::probe)).await;
            usable.send_replace(self.usable());
            sleep(INTERVAL).await;

            let loaded = self.load();
            if was_loaded && let Err(error) = &loaded {
                tracing::warn!(%error, "keeping the previous list of registry servers");
            }
            was_loaded = loaded.is_ok();
        }
    }

    /// All servers if none is ready: the probes may fail only because this host is overloaded.
    fn usable(&self) -> Usable {
        let is_ready = |server: &Server| server.is_ready == Some(true);
        let has_ready = self.servers.iter().any(is_ready);
        let usable = self.servers.iter().filter(|server| is_ready(server) || !has_ready);
        usable.flat_map(|server| server.addresses.clone()).collect()
    }

    fn load(&mut self) -> Result<(), Failure> {
        let file = &self.args.registries_file;
        let text = directory::read(file)?;
        let names = Vec::from_iter(text.split_whitespace());
        if !(1..=SERVERS_MAX).contains(&names.len()) || !names.iter().all(|name| is_host_and_port(name)) {
            let problem = format!("{} must list 1 to {SERVERS_MAX} servers as HOST:PORT", file.display());
            return Err(Failure::Config(vec![problem]));
        }

        if !self.servers.iter().map(|server| server.name.as_str()).eq(names.iter().copied()) {
            self.servers = names.iter().map(|name| self.server(name)).collect::<Result<_, _>>()?;
        }
        Ok(())
    }

    fn server(&self, name: &str) -> Result<Server, Failure> {
        let options = ClientOptions { ca_file: Some(self.args.ca_file.clone()), ..ClientOptions::default() };
        let clock = Arc::new(SystemClock::new());
        let endpoint = Endpoint::new(&format!("https://{name}"), options, clock, self.tasks.clone())
            .map_err(|error| Failure::Config(vec![chain(&error)]))?;
        Ok(Server { name: name.to_owned(), endpoint, addresses: Vec::new(), is_ready: None })
    }
}

struct Server {
    name: String,
    endpoint: Endpoint,
    addresses: Vec<SocketAddr>,
    /// `None` before the first probe.
    is_ready: Option<bool>,
}

impl Server {
    async fn probe(&mut self) {
        let problem =
            timeout(TIMEOUT, self.problem()).await.unwrap_or_else(|_| Some("no response".to_owned()));
        let is_ready = problem.is_none();
        if self.is_ready.replace(is_ready) == Some(is_ready) {
            return;
        }

        if let Some(reason) = problem {
            tracing::warn!(server = self.name, reason, "registry server is not ready");
        } else {
            tracing::info!(server = self.name, "registry server is ready");
        }
    }

    async fn problem(&mut self) -> Option<String> {
        match self.endpoint.addresses().await {
            Ok(addresses) => self.addresses = addresses,
            Err(error) => return Some(error.reason),
        }

        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = Uri::from_static("/-/ready");
        match self.endpoint.send_to(self.addresses.clone(), request).await {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(response.status().to_string()),
            Err(error) => Some(error.reason),
        }
    }
}
