//! `seawall backup open`: restores into a temporary directory, and serves that read-only until a signal arrives.
//!
//! Two things keep the copy away from everything live. Its configuration starts from the defaults and takes over only
//! the keys listed here and in each system's `for_copy`, so a new key is left out by itself. And the process is
//! [isolated](seawall_net::node::Node::is_isolated), which covers the addresses in the restored data: checks,
//! instances, push subscriptions and moved shards. The balancer and the operator only act on others, and do not run.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;

use seawall_backup::catalog::Target;
use seawall_backup::restore::Restored;
use seawall_net::host::Endpoint;
use seawall_net::systems::SHARDED;
use seawall_rig::fault::process::free_ports;
use serde_json::json;

use super::data::{delete_on_signal, failed};
use super::restore::{self, Request};
use crate::cmd::terminal::{escape, print};
use crate::config::Config;
use crate::exit::Failure;
use crate::up::backup::layout;
use crate::up::{System, Up};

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
    for set in restored.finished.in_postgres.keys() {
        config.sharded_mut().into_iter().for_each(|system| system.run_without(set));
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
    let token_file = format!("'{token_file}'");

    let command = match system {
        System::Registry => {
            Some(format!("seawall registry services --addr {addr} --token-file {token_file}"))
        }
        System::Sharded(index) => config.sharded()[index].read_command(addr, &token_file),
        _ => None,
    };
    command.unwrap_or_else(|| format!("open http://{addr}/ in a browser"))
}

/// The defaults, and from `live` the keys that decide how the stored data is read and who may see it.
fn isolated_config(live: &Config, token_file: &Path) -> Config {
    let mut config = Config { log: live.log.clone(), ..live.for_copy() };
    config.origin.is_isolated = true;

    // A backup does not know which tokens were revoked since, nor whether the original allows anonymous reads.
    config.exposure.token_file = token_file.to_owned();
    config.exposure.anonymous_reads = Some(false);

    config.registry.datacenter.clone_from(&live.registry.datacenter);
    config.registry.node_name.clone_from(&live.registry.node_name);
    config
}

/// Gives each system a free loopback port, and tells the others.
fn choose_ports(config: &mut Config) -> Result<(), Failure> {
    let sharded: usize = config.sharded().iter().map(|system| system.ports().len()).sum();
    let ports = free_ports(2 + sharded);
    let ports = ports.map_err(|error| Failure::Failed(format!("cannot find free ports: {error}")))?;
    let free: Vec<_> = ports.into_iter().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))).collect();

    config.registry.listen = free[0];
    config.registry.cluster.listen = free[1];
    let addresses = config.sharded_mut().into_iter().flat_map(|system| system.addresses_mut());
    for (address, free) in addresses.zip(&free[2..]) {
        *address = *free;
    }

    config.origin.sets_registry = true;
    config.discovery.registry = vec![config.registry.listen.to_string()];
    let ports: Vec<_> = config.sharded().into_iter().flat_map(|system| system.ports()).collect();
    for port in ports {
        if let Some(service) = port.called_as {
            config.discovery.fixed.insert(service.to_owned(), vec![port.addr.to_string()]);
        }
    }
    Ok(())
}

/// A system without data is not started, since it would look as if it had been empty.
fn systems_with_data(data: &Path, restored: &Restored) -> Result<Vec<System>, Failure> {
    let mut systems: Vec<System> = Vec::new();
    for system in System::ALL {
        let is_served = |name: &str| systems.iter().any(|served| served.name() == name);
        let has_data = match system {
            // Not a gossip node or an agent, which store only their own registrations.
            System::Registry => data.join(system.name()).exists(),
            System::Sharded(index) if SHARDED[index].needs.is_none_or(is_served) => {
                !seawall_backup::finish::shard_files(data, system.name()).map_err(failed)?.is_empty()
            }
            _ => false,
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
