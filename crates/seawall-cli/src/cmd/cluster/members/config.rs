//! The keys of `seawall.toml` that name other members.

use std::path::Path;

use seawall_deploy::database::Databases;
use seawall_deploy::directory::{self, Manifest};
use seawall_deploy::regions::geodns;
use seawall_deploy::{host, patroni, regions};
use seawall_net::resolve::with_port;
use seawall_operator::regions::topology::Region;
use toml::{Table, Value};

use super::document;
use super::files::Change;
use super::membership::{Membership, Role};
use crate::config::Config;
use crate::exit::Failure;

/// The first host's configuration.
pub(super) fn load(dir: &Path, manifest: &Manifest) -> Result<Config, Failure> {
    Config::load_for(Some(&dir.join(&manifest.hosts[0]).join(host::CONFIG)), &[], &[])
}

pub(super) fn read(file: &Path) -> Result<Table, Failure> {
    directory::read(file)?.parse::<Table>().map_err(|error| Failure::cannot_read(file, error.message()))
}

pub(super) fn create(change: &Change<'_>, role: Role, name: &str) -> Result<(), Failure> {
    let table = derive(change, role, name)?;
    let dir = change.staged(role, name)?;
    host::write_config(&dir, &table, name, &seeds(&change.new, role, name))?;
    Config::load_for_other_host(&dir.join(host::CONFIG)).map(drop)
}

pub(super) fn update(change: &Change<'_>, role: Role, name: &str) -> Result<(), Failure> {
    let mut table = derive(change, role, name)?;
    let hosts = seeds(&change.new, role, name);
    if !change.is_offline && hosts != seeds(&change.old, role, name) {
        let own_keys = host::own_keys(&table, name, &hosts);
        for (key, list) in own_keys.into_iter().filter(|(_, value)| value.is_array()) {
            host::set(&mut table, key, list)?;
        }
    }
    rewrite(change, role, name, &table)
}

/// Release 0.2.0 listed the backends of these two pools.
pub(super) fn pools_by_service(change: &Change<'_>, name: &str) -> Result<(), Failure> {
    let mut table = read(&change.current(Role::Seawall, name).join(host::CONFIG))?;
    for service in ["registry", "operator"] {
        if host::unset(&mut table, &format!("balancer.pool.{service}.backends")).is_some() {
            host::set(&mut table, &format!("balancer.pool.{service}.service"), service)?;
        }
    }
    rewrite(change, Role::Seawall, name, &table)
}

fn rewrite(change: &Change<'_>, role: Role, name: &str, table: &Table) -> Result<(), Failure> {
    let text = directory::read(&change.current(role, name).join(host::CONFIG))?;
    change.write(role, name, host::CONFIG, &document::rewrite(&text, table)?)
}

/// The voters of the host's registry.
fn seeds(membership: &Membership, role: Role, name: &str) -> Vec<String> {
    if role == Role::Global { membership.global_voters() } else { membership.neighbours(name) }
}

/// The configuration of the host's model, adapted to the new members.
fn derive(change: &Change<'_>, role: Role, name: &str) -> Result<Table, Failure> {
    let model = change.model(role, name);
    let mut table = read(&change.current(role, &model).join(host::CONFIG))?;
    if role == Role::Global {
        let votes = change.new.global_voters().iter().any(|voter| voter == name);
        host::set(&mut table, "registry.cluster.votes", votes)?;
        return Ok(table);
    }

    if change.old.manifest.patroni != change.new.manifest.patroni {
        follow_databases(change, &mut table, name);
    }
    follow_regions(change, &mut table, &model, name)?;
    Ok(table)
}

fn follow_databases(change: &Change<'_>, table: &mut Table, name: &str) {
    let urls = match host::get_mut(table, "store.url") {
        Some(Value::Array(urls)) => urls.iter_mut().collect(),
        url => Vec::from_iter(url),
    };

    for (url, port) in urls.into_iter().zip(patroni::PORT..) {
        let list = |membership: &Membership| {
            let addresses: Vec<_> =
                membership.manifest.patroni.iter().map(|host| with_port(host, port)).collect();
            format!("@{}/", addresses.join(","))
        };
        let text = url.as_str().unwrap_or_default().replace(&list(&change.old), &list(&change.new));
        if !text.contains(&list(&change.new)) {
            eprintln!(
                "seawall: warning: store.url of {name} was edited; make it reach the new set of database hosts"
            );
        }
        *url = text.into();
    }
}

/// Sets only the keys whose generated value changes, so that the operator's edits of the others stay.
fn follow_regions(change: &Change<'_>, table: &mut Table, model: &str, name: &str) -> Result<(), Failure> {
    let Some(old) = &change.old.topology else { return Ok(()) };
    let Some(new) = &change.new.topology else { return Ok(()) };
    let unlisted = || Failure::Failed(format!("regions.toml lacks {model}, which cluster.toml lists"));
    let old_region = old.region_of(model).ok_or_else(unlisted)?;
    let region = new.region_of(name).ok_or_else(unlisted)?;

    let before = regions::keys(old, old_region);
    let after = regions::keys(new, region);
    for (key, _) in before.iter().filter(|entry| !after.contains(entry)) {
        host::unset(table, key);
    }
    for (key, value) in after.into_iter().filter(|entry| !before.contains(entry)) {
        host::set(table, key, value)?;
    }
    if region.name != old_region.name {
        use_own_redis(table, region, &change.staged(Role::Seawall, name)?)?;
    }

    match (geodns::is_name_server(old, model), geodns::is_name_server(new, name)) {
        (true, false) => geodns::remove(table, old)?,
        (false, true) => {
            let name_server = read(&change.current(Role::Seawall, &old_region.hosts[0]).join(host::CONFIG))?;
            geodns::copy(name_server, table, old)?;
        }
        _ => {}
    }
    Ok(geodns::follow(table, old, new, &change.new.manifest.domain)?)
}

fn use_own_redis(table: &mut Table, region: &Region, dir: &Path) -> Result<(), Failure> {
    host::unset(table, "links.redis");
    host::unset(table, "chat.redis");

    let mut redis = Databases::default();
    regions::add_redis(&mut redis, region).map_err(Failure::Internal)?;
    redis.files.iter().try_for_each(|(file, contents)| directory::write(&dir.join(file), contents))?;
    Ok(redis.keys.into_iter().try_for_each(|(key, value)| host::set(table, key, value))?)
}
