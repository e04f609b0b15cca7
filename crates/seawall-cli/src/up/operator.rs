//! What `seawall up` needs of the operator. Without its Cargo feature, `without_operator` has the same items.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use seawall_cluster::Deps;
use seawall_net::host::{Endpoint, Starting};
use seawall_operator::collect::Layout;
use seawall_store::claim::Probation;

pub(super) use super::operator_reload::OperatorReload;
use super::supervise::Shared;
use super::{System, Up};
use crate::cmd::apps::foreground::Foreground;
use crate::config::Config;
use crate::exit::Failure;

pub(super) fn start(shared: &Shared, mut deps: Deps<seawall_operator::Config>) -> Starting {
    let current = shared.operator.config();
    let mut config = current.operator.clone();
    config.scaling.launch = shared.launch.clone();
    config.shared_key_file.clone_from(&current.registry.cluster.key_file);

    // It opens no shards, but verifies a region's failover with a write to their database.
    deps.files = shared.storage.store.clone();
    seawall_operator::start(config, layout(&current, shared), shared.operator.lifecycle.clone(), deps)
}

fn layout(config: &Config, shared: &Shared) -> Layout {
    let is_watched = |system: &System| config.operator.systems.iter().any(|name| name == system.name());
    let mut layout =
        config.layout(&Vec::from_iter(System::ALL.into_iter().filter(is_watched)), &shared.systems);
    // As for its other calls to the registry: this host's comes first.
    layout.registries.clone_from(&shared.listeners.node().registries);
    if layout.registries.is_empty() {
        layout.registries.extend(shared.own_registry.config.registry.iter().map(ToString::to_string));
    }
    layout
}

/// Refuses workers on a restored copy that has not replaced its original. They need no request to act on its data.
pub(super) fn check_workers(data: &Path, systems: &[System], config: &Config) -> Result<(), Failure> {
    if !systems.contains(&System::Operator) || Probation::of(data).is_none() {
        return Ok(());
    }

    let mut groups = config.operator.scaling.group.iter();
    let Some((name, _)) = groups.find(|(_, group)| group.worker) else { return Ok(()) };
    let data = data.display();
    Err(Failure::Failed(format!(
        "{data} is a restored copy, and its original may also run the worker {name}; if the original is gone for \
         good, run `seawall installation take-over --data {data}`, or else remove the worker from the configuration"
    )))
}

/// Shows the output of the application of `seawall run`, if there is one.
pub(super) fn follow_foreground(
    up: &Up,
    ready: &BTreeMap<System, Vec<Endpoint>>,
    config: &Arc<Config>,
    shared: &Shared,
) -> Option<impl Future<Output = Failure> + use<>> {
    let foreground = Foreground {
        name: up.foreground.clone()?,
        config: config.clone(),
        data: up.data.clone(),
        endpoints: ready.values().flatten().cloned().collect(),
        token: shared.listeners.node().tokens.credential(),
    };
    Some(foreground.follow())
}

pub(super) fn stop_applications_if_interrupted(
    operator: &OperatorReload,
    data: &Path,
) -> Result<(), Failure> {
    if operator.was_interrupted() {
        seawall_operator::scaling::stop_applications(data, None)
            .map_err(|error| Failure::Failed(format!("cannot stop the applications: {error}")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use seawall_store::claim::{DataDir, request_take_over};

    use super::*;

    #[test]
    fn restored_copy_runs_workers_only_after_a_take_over() {
        let original = tempfile::tempdir().unwrap();
        let copy = tempfile::tempdir().unwrap();
        Probation::begin(copy.path(), &[DataDir::of(original.path()).unwrap()]).unwrap();
        let is_allowed = |system: System, is_worker: bool| {
            let file = copy.path().join("seawall.toml");
            std::fs::write(&file, format!("[app.jobs]\ncommand = ['sh']\nworker = {is_worker}")).unwrap();
            check_workers(copy.path(), &[system], &Config::load_without_environment(&file).unwrap()).is_ok()
        };

        assert!(!is_allowed(System::Operator, true));
        assert!(is_allowed(System::Operator, false));
        assert!(is_allowed(System::Registry, true));

        request_take_over(copy.path()).unwrap();
        assert!(is_allowed(System::Operator, true));
    }
}
