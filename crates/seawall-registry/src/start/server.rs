//! Starts a member of a Raft cluster.

use seawall_cluster::Deps;
use seawall_consensus::{NodeConfig, Secret, Timing};
use seawall_net::host::{Host, Running, State};
use seawall_net::listeners::Purpose;

use super::Opened;
use super::registration::register_api;
use crate::api::Acls;
use crate::federation::Federation;
use crate::service::Role;
use crate::storage::{RAFT_DIR, RaftSetup};
use crate::{Config, StartError, dns};

pub(crate) async fn start(
    config: Config,
    deps: Deps<Config>,
    reloads: Option<crate::reload::Sender>,
) -> Result<Running, StartError> {
    let Deps { host, files, discovery, config: updates } = deps;
    // Bind first: a second process must fail on the port before it touches the data directory.
    let bound = host.listeners.tcp("registry.listen", config.listen, Purpose::Api)?;
    let addr = host.node().advertised(bound.addr);
    let raft = prepare_raft(&config, &host).await?;
    let cluster_key = raft.secret.clone();
    let opened = Opened::open(&config, Role::Server, raft, addr, &files, &host).await?;
    let registry = opened.registry.clone();
    if let Some(reloads) = reloads {
        registry.reloads.get_or_init(|| reloads);
    }
    if !registry.is_isolated {
        host.tasks.critical("registry heartbeats", registry.clone().run_heartbeats());
        host.tasks.critical("registry failed agents", registry.clone().remove_failed_agents());
    }
    if !config.backup.dir.as_os_str().is_empty() {
        host.tasks.critical("registry backups", registry.clone().run_backups(config.backup.clone()));
    }

    let status = registry.cluster();
    let asks_peers = status.restore_wait.is_some();
    if asks_peers {
        host.tasks.critical("registry restore", registry.clone().report_restore(files.data_dir().to_owned()));
    }

    let is_single_node = config.cluster.join.is_empty() && status.members.0.len() <= 1 && !asks_peers;
    if is_single_node {
        // A single node needs no peers, so it catches up and registers itself before serving.
        registry.catch_up().await.map_err(StartError::CatchUp)?;
        registry.send_heartbeat().await.map_err(StartError::CatchUp)?;
    }
    let (ready, readiness) = tokio::sync::watch::channel(State::Starting("reading the log"));
    host.tasks.critical(
        "registry cluster",
        registry.clone().track_readiness(ready, is_single_node, config.cluster.votes),
    );

    register_api(&registry, addr, discovery, &host);

    let acls = Acls::start(&registry, cluster_key, files.data_dir(), &host);
    let federation = Federation::start(&registry, acls, &config, updates, &host)?;
    let dns = dns::start(
        dns::REGISTRY_KEY,
        &config,
        super::anonymous::restrict(federation.for_dns(), &host),
        &host,
    )?;
    opened.report_dns(dns.as_ref());
    let http = opened.serve(&config, bound, Some(federation), readiness.clone(), &host);
    Ok(Running::new([http].into_iter().chain(dns).collect(), readiness, &host.tasks))
}

/// Loads the cluster secret, and decides from it where the peer port may be bound.
pub(crate) async fn peer_secret(
    config: &Config,
    host: &Host,
) -> Result<(Option<Secret>, Purpose), StartError> {
    let cluster = &config.cluster;
    let secret = match cluster.key_file.as_os_str().is_empty() {
        true => None,
        false => Some(super::key_file::load(&cluster.key_file, &host.tasks).await.map_err(StartError::Key)?),
    };
    // `[tls]` admits other ports without `exposure.insecure`, but does not protect this one.
    let is_exposed = !cluster.listen.ip().is_loopback() && !host.listeners.exposure().insecure;
    if secret.is_none() && is_exposed && host.node().tls.is_some() {
        let advice =
            "set it, because other machines can reach registry.cluster.listen and [tls] does not cover Raft";
        return Err(StartError::Key(advice.to_owned()));
    }
    let purpose = if secret.is_some() { Purpose::Sealed } else { Purpose::Proxy };
    Ok((secret, purpose))
}

/// Builds this node's Raft configuration, binds the peer port and loads the cluster secret.
async fn prepare_raft(config: &Config, host: &Host) -> Result<RaftSetup, StartError> {
    let (cluster, (secret, purpose)) = (&config.cluster, peer_secret(config, host).await?);
    let bound = host.listeners.tcp("registry.cluster.listen", cluster.listen, purpose)?;
    let (name, address) = config.member_identity(host.node().advertised(bound.addr));
    let raft_config = NodeConfig {
        name,
        address,
        seeds: cluster.join.clone(),
        wants_vote: cluster.votes,
        force_bootstrap: host.node().is_isolated,
        timing: Timing { heartbeat: cluster.heartbeat, election: cluster.election },
        log_bytes_max: cluster.log_max,
    };
    Ok(RaftSetup { dir: RAFT_DIR, config: raft_config, listener: Some(bound.listener), secret })
}
