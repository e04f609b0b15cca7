//! `seawall backup open`: restores into a temporary directory, and serves that read-only until a signal arrives.
//!
//! Two things keep the copy away from everything live. Its configuration starts from the defaults and takes over only
//! the keys listed here, so a new key is left out by itself. And the process is
//! [isolated](seawall_net::node::Node::is_isolated), which covers the addresses in the restored data: checks,
//! instances, push subscriptions and moved shards. The balancer and the operator only act on others, and do not run.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;

use seawall_backup::catalog::Target;
use seawall_backup::restore::Restored;
use seawall_net::host::Endpoint;
use seawall_rig::fault::process::free_ports;
use serde_json::json;

use super::data::{delete_on_signal, failed};
use super::restore::{self, Request};
use crate::cmd::terminal::{escape, print};
use crate::config::Config;
use crate::exit::Failure;
use crate::up::backup::layout;
use crate::up::{System, Up};

const SERVED: [System; 5] = [System::Registry, System::Links, System::Chat, System::Graph, System::Feed];

pub(super) fn run(
    live: &Config,
    target: Target,
    scratch: Option<&Path>,
    json: bool,
) -> Result<ExitCode, Failure> {
    let parent = scratch.map_or_else(std::env::temp_dir, Path::to_owned);
    let scratch = tempfile::Builder::new().prefix("seawall-open-").tempdir_in(&parent);
    let scratch = scratch.map_err(|error| Failure::cannot_write(&parent, error))?;
    let data = scratch.path().join("data");

    let token_file = scratch.path().join("token");
    let token = seawall_net::random::hex_id().map_err(Failure::internal)?;
    fs::write(&token_file, token).map_err(|error| Failure::cannot_write(&token_file, error))?;
    let mut config = isolated_config(live, &token_file);
    choose_ports(&mut config)?;

    let restored = delete_on_signal(scratch.path(), {
        let config = Config { backup: live.backup.clone(), ..config.clone() };
        let request = Request { target: target.clone(), ..Request::default() };
        let data = data.clone();
        move || restore::into_empty(&config, &request, &data)
    })??;
    if restored.finished.in_postgres.contains_key(seawall_links::analytics::SET) {
        config.links.analytics.enabled = false;
    }

    print(json, &json!({ "restored": restored, "data": data, "token_file": token_file }), || {
        let mut lines = restore::describe(&restored, &target, &data);
        let absent = restored.finished.in_postgres.keys();
        lines.extend(absent.map(|set| format!("{set} is in PostgreSQL, and not in this copy.")));
        lines.push(
            "This copy is read-only, and its log is only about itself. Ctrl-C stops and deletes it."
                .to_owned(),
        );
        lines.push(format!("Users log in as usual. The only API token is in {}", token_file.display()));
        lines.iter().map(|line| escape(line)).collect::<Vec<_>>().join("\n")
    })?;

    let systems = systems_with_data(&data, &restored)?;
    Up::with_config(config, systems, data, json).run()
}

/// What to try at an endpoint of the copy. A system's own hint may write, or lack the token.
pub(crate) fn hint(system: System, endpoint: &Endpoint, config: &Config) -> String {
    let addr = endpoint.addr;
    let token_file = config.exposure.token_file.display().to_string().replace('\'', r"'\''");
    let command = match system {
        System::Graph if addr == config.graph.resp_listen => {
            return format!("REDISCLI_AUTH=$(cat '{token_file}') redis-cli -p {} PING", addr.port());
        }
        System::Registry => "registry services",
        System::Links => "links ls",
        System::Graph => "graph schema show",
        _ => return format!("open http://{addr}/ in a browser"),
    };
    format!("seawall {command} --addr {addr} --token-file '{token_file}'")
}

/// The defaults, and from `live` the keys that decide how the stored data is read and who may see it.
fn isolated_config(live: &Config, token_file: &Path) -> Config {
    let mut config = Config { log: live.log.clone(), ..Config::default() };
    config.origin.is_isolated = true;

    // A backup does not know which tokens were revoked since, nor whether the original allows anonymous reads.
    config.exposure.token_file = token_file.to_owned();
    config.exposure.anonymous_reads = Some(false);

    config.registry.datacenter.clone_from(&live.registry.datacenter);
    config.registry.node_name.clone_from(&live.registry.node_name);

    config.links.public_url.clone_from(&live.links.public_url);
    config.links.domains.clone_from(&live.links.domains);
    config.links.spread = live.links.spread;
    config.chat.privileged_intents = live.chat.privileged_intents;

    config.links.shards = live.links.shards;
    config.chat.shards = live.chat.shards;
    config.graph.shards = live.graph.shards;
    config.feed.shards = live.feed.shards;

    config.links.listener.shed = live.links.listener.shed.clone();
    config.chat.listener.shed = live.chat.listener.shed.clone();
    config.graph.listener.shed = live.graph.listener.shed.clone();
    config.feed.listener.shed = live.feed.listener.shed.clone();
    config
}

/// Gives each system a free loopback port, and tells the others.
fn choose_ports(config: &mut Config) -> Result<(), Failure> {
    let addresses = [
        &mut config.registry.listen,
        &mut config.registry.cluster.listen,
        &mut config.links.listener.listen,
        &mut config.chat.listener.listen,
        &mut config.graph.listener.listen,
        &mut config.graph.resp_listen,
        &mut config.feed.listener.listen,
        &mut config.feed.ranker_listen,
    ];
    let ports = free_ports(addresses.len());
    let ports = ports.map_err(|error| Failure::Failed(format!("cannot find free ports: {error}")))?;
    for (address, port) in addresses.into_iter().zip(ports) {
        *address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    }

    config.origin.sets_registry = true;
    config.discovery.registry = vec![config.registry.listen.to_string()];
    for (service, address) in [
        (seawall_graph::NAME, config.graph.listener.listen),
        (seawall_graph::RESP_NAME, config.graph.resp_listen),
        (seawall_feed::home::rank::SERVICE, config.feed.ranker_listen),
    ] {
        config.discovery.fixed.insert(service.to_owned(), vec![address.to_string()]);
    }
    Ok(())
}

/// A system without data is not started, since it would look as if it had been empty.
fn systems_with_data(data: &Path, restored: &Restored) -> Result<Vec<System>, Failure> {
    let mut systems = Vec::new();
    for system in SERVED {
        let has_data = match system {
            // Not a gossip node or an agent, which store only their own registrations.
            System::Registry => data.join(system.name()).exists(),
            System::Feed if !systems.contains(&System::Graph) => false,
            _ => !seawall_backup::finish::shard_files(data, system.name()).map_err(failed)?.is_empty(),
        };
        let is_in_postgres = restored.finished.in_postgres.contains_key(system.name());
        if has_data && !is_in_postgres && !layout::is_left_out(data, system) {
            systems.push(system);
        }
    }

    if systems.is_empty() {
        return Err(Failure::Failed("this backup has no system that a copy can serve".to_owned()));
    }
    Ok(systems)
}
