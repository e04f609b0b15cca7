//! Loads the process's certificate and tokens, and reloads them when their files change.

use std::convert::Infallible;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::access::{Scope, Token};
use seawall_net::host::{Failpoints, Host, RestartHistory};
use seawall_net::listeners::{Exposure, Listeners, Purpose};
use seawall_net::node::Node;
use seawall_net::tasks::Tasks;
use seawall_net::telemetry;
use seawall_net::tls::NodeTls;
use seawall_net::trace::Tracer;
use seawall_policy::Clock;

use super::System;
use super::supervise::Shared;
use crate::config::{self, Config};

/// How often the files are checked. Kubernetes and certificate renewers replace them without sending a signal.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Creates the process's listeners, with its certificate and tokens.
pub(super) fn listeners(
    config: &Config,
    systems: &[System],
    clock: &Arc<dyn Clock>,
    tracer: Option<Tracer>,
) -> Result<Listeners, String> {
    let mut node = Node::default();
    node.tracer = tracer;
    node.is_isolated = config.origin.is_isolated;
    let tls = config.tls.files().map(|files| NodeTls::load(files, clock.clone()));
    node.tls = tls.transpose().map_err(|error| format!("tls: {error}"))?;
    let is_behind_tls = systems.contains(&System::Balancer)
        && config.balancer.listeners().iter().any(|(_, listener)| listener.purpose() == Purpose::Sealed);
    node.anonymous_reads = config.exposure.anonymous_reads.unwrap_or(node.tls.is_none() && !is_behind_tls);
    node.close_reads_behind_tls = config.exposure.anonymous_reads.is_none();
    if config.exposure.insecure && node.anonymous_reads && config.exposure.anonymous_reads.is_none() {
        tracing::warn!(
            "other machines can read all data without a token; set exposure.anonymous_reads = false to require \
             one, or true to silence this warning"
        );
    }
    node.trusted_proxies = config.exposure.trusted_proxies.as_slice().into();
    node.advertise = super::advertise::address(config, systems)?;
    config.discovery.apply(&mut node, &config.up.advertise);
    if !config.origin.sets_registry {
        // These would take the place of the address in each client's settings, which differ.
        node.registries.clear();
    }
    node.extensions.insert(seawall_cluster::discovery::SharedProbes::default());
    if let Some(settings) = config.sso.load().map_err(|error| error.to_string())? {
        node.extensions.insert(settings);
    }
    load_tokens(config, &node)?;
    if !node.tokens.is_empty() {
        let (secret, token) =
            Token::generate("process", vec![Scope::EVERYTHING]).map_err(|e| e.to_string())?;
        node.tokens.set_process_token(secret, token);
    }
    let exposure =
        Exposure { insecure: config.exposure.insecure, tokens: config.exposure.tokens()?.clear.into() };
    Ok(Listeners::for_node(exposure, node))
}

fn load_tokens(config: &Config, node: &Node) -> Result<(), String> {
    node.tokens.set_file(config.exposure.tokens()?);
    let own =
        config::tokens(&config.discovery.token_file).map_err(|e| format!("discovery.token_file: {e}"))?;
    node.tokens.set_configured(own.into_iter().next());
    Ok(())
}

/// Keeps the shared tokens current on the calling runtime, which outlives every system.
pub(super) fn follow_shared_tokens(shared: &Shared) -> Result<(), String> {
    // Nothing can be read from there, so the tokens would stay suspended. `own_registry` has warned.
    if matches!(shared.own_registry.config.registry[..], [own] if own.port() == 0) {
        return Ok(());
    }

    let host = Host {
        clock: shared.clock.clone(),
        listeners: shared.listeners.clone(),
        metrics: telemetry::Scope::new("up"),
        tasks: Tasks::new(tokio::runtime::Handle::current()),
        workers: 1,
        seed: shared.seed,
        life: RestartHistory::default(),
        plants: Failpoints::default(),
    };
    seawall_cluster::tokens::follow(shared.own_registry.clone(), &host)
}

/// Reads the files of the start-up configuration again. What is invalid keeps its last valid contents.
/// Returns whether all were valid.
pub(super) fn reload(config: &Config, node: &Node) -> bool {
    read_files(config, node) == Rejected::default()
}

/// Which files are not in effect.
#[derive(Default, PartialEq, Eq)]
struct Rejected {
    certificate: bool,
    tokens: bool,
}

impl Rejected {
    /// The cause may have passed without a change of the files, such as a wrong clock or a failing disk.
    fn retry(&mut self, config: &Config, node: &Node) {
        if self.certificate && node.tls.as_ref().is_some_and(|tls| tls.reload().is_ok()) {
            tracing::info!("the rejected certificate is valid now");
            self.certificate = false;
        }
        if self.tokens && load_tokens(config, node).is_ok() {
            tracing::info!("the rejected tokens are valid now");
            self.tokens = false;
        }
    }
}

fn read_files(config: &Config, node: &Node) -> Rejected {
    let certificate = node.tls.as_ref().map_or(Ok(()), |tls| tls.reload());
    if let Err(error) = &certificate {
        tracing::error!(%error, "certificate rejected, keeping the last valid one");
    }

    let tokens = load_tokens(config, node);
    if let Err(error) = &tokens {
        tracing::error!(error, "tokens rejected, keeping the last valid ones");
    }
    Rejected { certificate: certificate.is_err(), tokens: tokens.is_err() }
}

/// Reloads whenever one of the files has changed, and until they are accepted.
pub(super) async fn watch_files(config: Arc<Config>, node: Node) -> Infallible {
    let Config { tls, exposure, discovery, .. } = &*config;
    let files = [&tls.cert_file, &tls.key_file, &tls.ca_file, &exposure.token_file, &discovery.token_file];
    // Starts as "no file exists", so that a change between the first load and now is not missed.
    let mut seen = [None; 5];
    let mut rejected = Rejected::default();
    loop {
        let current = files.map(|file| version(file));
        if std::mem::replace(&mut seen, current) != current {
            rejected = read_files(&config, &node);
        } else {
            rejected.retry(&config, &node);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Differs after a file was written or replaced.
fn version(file: &Path) -> Option<(u64, u64, i64, i64)> {
    file.metadata().ok().map(|meta| (meta.ino(), meta.len(), meta.ctime(), meta.ctime_nsec()))
}

#[cfg(test)]
mod tests {
    use seawall_testkit::clock::TestClock;
    use seawall_testkit::tls::Authority;
    use seawall_testkit::wait::eventually;

    use super::*;

    #[tokio::test]
    async fn certificate_that_a_wrong_clock_rejected_is_loaded_once_the_clock_is_right() {
        let ca = Authority::new();
        let files = seawall_testkit::node::files(&ca);
        let mut config = Config::default();
        config.tls.cert_file.clone_from(&files.cert_file);

        let clock = TestClock::new();
        let tls = NodeTls::load(files, clock.clone()).unwrap();
        let first = tls.server();
        let mut node = Node::default();
        node.tls = Some(tls.clone());

        let offset = Duration::from_millis(clock.wall().0.unsigned_abs());
        clock.rewind_wall(offset);
        let correct_clock = async {
            assert!(Arc::ptr_eq(&tls.server(), &first), "the certificate is not valid in 1970");
            clock.advance_wall(offset);
            eventually("the files are loaded", async || !Arc::ptr_eq(&tls.server(), &first)).await;
        };
        tokio::select! {
            biased;
            never = watch_files(Arc::new(config), node) => match never {},
            () = correct_clock => {}
        }
    }
}
