//! The files of the database hosts.

use std::path::Path;

use seawall_deploy::{directory, host, patroni, regions, relay, yaml};
use seawall_net::resolve::with_port;
use seawall_operator::regions::topology::{Database, Topology};

use super::config;
use super::files::Change;
use super::membership::{Membership, Role};
use crate::cmd::cluster::apply::settings;
use crate::exit::Failure;

const STANDBY_HOST: &str = "bootstrap.dcs.standby_cluster.host";

/// Stages the files of a new database host that differ from its model's.
pub(super) fn create(change: &Change<'_>, name: &str, token: &str) -> Result<(), Failure> {
    write_lists(change, name)?;
    let model = change.model(Role::Database, name);

    for (index, file) in patroni::config_files(change.new.topology.as_ref()).iter().enumerate() {
        let database = database_at(&change.new, index);
        let source = match &database {
            // Only the home's file is sure to have a `bootstrap` section.
            Some(database) if change.is_in_new_region(name) => &database.clusters[0].members[0].host,
            _ => &model,
        };
        let source_dir = change.current(Role::Database, source);

        let mut text = with_identity(&directory::read(&source_dir.join(file))?, source, name, token)?;
        if let Some(database) = &database {
            text = in_cluster(&text, database, change.new.region_name(name))?;
        }
        change.write(Role::Database, name, file, &relay::adopt(&text))?;

        let backup = database.as_ref().map_or("backup.toml".into(), |it| format!("backup-{}.toml", it.name));
        if source_dir.join(&backup).exists() {
            let table = config::read(&source_dir.join(&backup))?;
            patroni::write_backup_config(&change.staged(Role::Database, name)?.join(backup), table, name)?;
        }
    }
    Ok(())
}

pub(super) fn update(change: &Change<'_>, name: &str) -> Result<(), Failure> {
    write_lists(change, name)?;

    for (index, file) in patroni::config_files(change.new.topology.as_ref()).iter().enumerate() {
        let mut text = relay::adopt(&directory::read(&change.current(Role::Database, name).join(file))?);
        let before = database_at(&change.old, index);
        if let Some(database) = database_at(&change.new, index).filter(|it| Some(it) != before.as_ref()) {
            text = in_cluster(&text, &database, change.new.region_name(name))?;
        }
        change.write(Role::Database, name, file, &text)?;
    }
    Ok(())
}

/// Raising `max_connections` restarts every server, so that is left to the operator.
pub(super) fn connection_warning(dir: &Path, membership: &Membership) -> Option<String> {
    let Membership { manifest, topology } = membership;
    let home = database_at(membership, 0).map(|database| database.clusters[0].members[0].host.clone());
    let home = dir.join(Role::Database.directory(home.as_ref().or(manifest.patroni.first())?));
    let text = directory::read(&home.join(patroni::config_files(topology.as_ref()).first()?)).ok()?;
    let allowed: usize =
        yaml::get(&text, "bootstrap.dcs.postgresql.parameters.max_connections")?.parse().ok()?;

    let pools = patroni::pools(manifest);
    let mut settings = config::read(&dir.join(settings::FILE)).unwrap_or_default();
    let each: usize = match host::unset(&mut settings, "store.connections_max") {
        Some(value) => value.try_into().ok()?,
        None => config::load(dir, manifest).ok()?.store.connections_max,
    };
    (pools * each >= allowed).then(|| {
        format!(
            "PostgreSQL was created with max_connections = {allowed}, which these hosts can use up; set \
             store.connections_max = {} in settings.toml, or raise the limit with `patronictl edit-config`",
            allowed / (pools + 1)
        )
    })
}

fn database_at(membership: &Membership, index: usize) -> Option<Database> {
    membership.topology.iter().flat_map(Topology::databases).nth(index)
}

/// Stages the relay's list of registries, and the list of members for a restore.
fn write_lists(change: &Change<'_>, name: &str) -> Result<(), Failure> {
    let dir = change.staged(Role::Database, name)?;
    if let Some(topology) = &change.new.topology {
        return Ok(regions::write_lists(&dir, name, topology)?);
    }

    let manifest = &change.new.manifest;
    change.write(Role::Database, name, patroni::MEMBERS, &(manifest.patroni.join("\n") + "\n"))?;
    Ok(relay::write_files(&dir, name, &manifest.hosts, change.any_config()?.registry.listen.port())?)
}

/// Turns the configuration of `model` into that of `name`.
fn with_identity(text: &str, model: &str, name: &str, token: &str) -> Result<String, Failure> {
    let port = |path: &str| {
        let port = yaml::get(text, path).and_then(|address| address.rsplit(':').next()?.parse::<u16>().ok());
        port.ok_or_else(|| {
            Failure::Failed(format!("Patroni's configuration for {model} lacks a port in {path}"))
        })
    };
    let api_port = port("restapi.connect_address")?;
    let values = [
        ("name", name.to_owned()),
        ("consul.token", token.to_owned()),
        ("restapi.listen", format!("{}:{api_port}", patroni::any_address(name))),
        ("restapi.connect_address", with_port(name, api_port)),
        ("postgresql.connect_address", with_port(name, port("postgresql.connect_address")?)),
    ];

    let text = text
        .replacen(&format!("# Patroni on {model}."), &format!("# Patroni on {name}."), 1)
        .replace(&format!("seawall.standby_name: \"{model}\""), &format!("seawall.standby_name: \"{name}\""));
    Ok(values.iter().try_fold(text, |text, (path, value)| yaml::set(&text, path, &format!("\"{value}\"")))?)
}

/// Gives a configuration the scope of `region`'s cluster, and the settings with which that is created or restored.
fn in_cluster(text: &str, database: &Database, region: &str) -> Result<String, Failure> {
    let cluster =
        database.cluster_of(region).ok_or_else(|| Failure::internal("a region without a cluster"))?;
    let old_scope = yaml::get(text, "scope").unwrap_or_default();
    let text = text.replace(&format!(".pgpass-{old_scope}\n"), &format!(".pgpass-{}\n", cluster.scope));
    let mut text = yaml::set(&text, "scope", &cluster.scope)?;
    if cluster.regions[0] != region {
        return Ok(yaml::remove(&text, "bootstrap"));
    }

    for (key, value) in regions::synchronous_settings(cluster) {
        text = yaml::set(&text, &format!("bootstrap.dcs.{key}"), &value.to_string())?;
    }
    let home = &database.clusters[0];
    if cluster == home {
        Ok(text)
    } else if yaml::has(&text, STANDBY_HOST) {
        Ok(yaml::set(&text, STANDBY_HOST, &format!("\"{}\"", home.host_list()))?)
    } else {
        Ok(yaml::append(&text, "bootstrap.dcs", &regions::standby_settings(database))?)
    }
}
