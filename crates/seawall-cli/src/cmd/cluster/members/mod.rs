//! `seawall cluster add|add-region|remove|replace`.
//!
//! Each command derives the new [`Membership`], stages the files that follow from it, changes the running registries, and
//! commits the files last. Every step in a registry can be repeated, so an interrupted command is simply run again.
//! If it had begun to commit, the next run only finishes its [`journal`].
//! `seawall cluster apply` then carries the files to the hosts.

mod args;
mod config;
mod database_files;
mod departure;
mod document;
mod files;
mod membership;
mod patroni_state;
pub(super) mod registry;
#[cfg(test)]
mod tests;
mod tokens;

use std::path::Path;

use seawall_deploy::authority::Authority;
use seawall_deploy::{directory, journal, prometheus, regions};
use seawall_registry::removed;

pub(super) use self::args::{AddArgs, AddRegionArgs, RemoveArgs, ReplaceArgs};
use self::files::Change;
use self::membership::{Membership, Role};
use self::registry::Registry;
use super::Validity;
use crate::exit::Failure;

pub(super) fn add(args: &AddArgs) -> Result<(), Failure> {
    let dir = args.cluster.dir();
    let _lock = directory::lock_to_resume(dir)?;
    let summary = format!("Added {}.", args.host);
    let is_resumed = resume(dir, &summary)?;
    let old = Membership::read(dir)?;
    let role = if args.database { Role::Database } else { Role::Seawall };
    if is_resumed && old.has(role, &args.host) {
        return Ok(());
    }

    let new = old.with_host(&args.host, role, args.region.as_deref())?;
    if args.offline && old.manifest.removed.contains(&args.host) {
        return Err(Failure::Usage(format!(
            "{} was removed, and only the running registry can admit it again; leave out --offline",
            args.host
        )));
    }

    let mut change = Change::new(dir, old, new)?;
    change.is_offline = args.offline;
    stage_arrivals(&mut change, &args.validity)?;
    if !args.offline {
        let advice = if args.database { "" } else { ", or pass --offline" };
        admit(&change, &args.cluster.registries(&change.old)?).map_err(|error| {
            Failure::Failed(format!("nothing was written; start the cluster{advice}: {error}"))
        })?;
    }
    finish(change, &summary)
}

pub(super) fn add_region(args: &AddRegionArgs) -> Result<(), Failure> {
    let dir = args.cluster.dir();
    let _lock = directory::lock_to_resume(dir)?;
    let region = regions::read_one(&args.file)?;
    let summary = format!("Added the region {}.", region.name);
    if resume(dir, &summary)? {
        return Ok(());
    }

    let old = Membership::read(dir)?;
    let new = old.with_region(region)?;

    let registries = args.cluster.registries(&old)?;
    let mut change = Change::new(dir, old, new)?;
    let regional = registries.iter().filter(|registry| registry.role() == Role::Seawall);
    change.tokens.inherit(&regional.map(Registry::tokens).collect::<Result<Vec<_>, _>>()?);
    stage_arrivals(&mut change, &args.validity)?;
    admit(&change, &registries)?;
    finish(change, &summary)
}

pub(super) fn remove(args: &RemoveArgs) -> Result<(), Failure> {
    let dir = args.cluster.dir();
    let _lock = directory::lock_to_resume(dir)?;
    let summary = format!("Removed {}.", args.host);
    if resume(dir, &summary)? {
        return files::retire(dir, &args.host);
    }

    let old = Membership::read(dir)?;
    if old.manifest.removed.contains(&args.host) {
        return files::retire(dir, &args.host).map(|()| println!("{summary}"));
    }
    let new = old.without_host(&args.host, None)?;

    let registries = args.cluster.registries(&old)?;
    let change = Change::new(dir, old, new)?;
    change.write_shared()?;
    change.update_remaining()?;
    departure::run(&change, &registries, &args.host)?;
    finish(change, &summary)
}

pub(super) fn replace(args: &ReplaceArgs) -> Result<(), Failure> {
    let dir = args.cluster.dir();
    let _lock = directory::lock_to_resume(dir)?;
    let summary = format!("Replaced {} with {}.", args.old, args.new);
    if resume(dir, &summary)? {
        return files::retire(dir, &args.old);
    }

    let old = Membership::read(dir)?;
    if old.manifest.removed.contains(&args.old) && old.contains(&args.new) {
        return files::retire(dir, &args.old).map(|()| println!("{summary}"));
    }
    let new = old.without_host(&args.old, Some(&args.new))?;

    let registries = args.cluster.registries(&old)?;
    let mut change = Change::new(dir, old, new)?;
    stage_arrivals(&mut change, &args.validity)?;
    departure::run(&change, &registries, &args.old)?;
    admit(&change, &registries)?;
    finish(change, &summary)
}

/// Gives a directory from release 0.2.0 the pools that follow the members, and Patroni's relay. The caller holds the lock.
pub(super) fn refresh(dir: &Path) -> Result<(), Failure> {
    let membership = Membership::read(dir)?;
    let change = Change::new(dir, membership.clone(), membership)?;
    for host in &change.new.manifest.hosts {
        config::pools_by_service(&change, host)?;
    }
    for host in &change.new.manifest.patroni {
        database_files::update(&change, host)?;
    }
    change.commit()
}

/// Stages all files of a change that has new hosts.
fn stage_arrivals(change: &mut Change<'_>, validity: &Validity) -> Result<(), Failure> {
    // A rotation waits for every host, and some can only be replaced, not removed.
    if change.departure().is_none() {
        super::rotate::refuse_if_unfinished(change.dir)?;
    }
    let authority = Authority::open(change.dir, validity.lifetime())?;
    change.write_shared()?;
    change.write_arrivals(&authority)?;
    change.update_remaining()
}

/// Makes the running registries accept the new hosts.
fn admit(change: &Change<'_>, registries: &[Registry]) -> Result<(), Failure> {
    for registry in registries {
        change.tokens.new.iter().try_for_each(|token| registry.put_token(token))?;
        for host in change.arrivals(registry.role()) {
            registry.delete_key(&removed::server_key(&registry.peer_address(&host)))?;
        }

        for cluster in change.new.patroni_clusters(&registry.dcs) {
            for host in change.arrivals(Role::Database) {
                registry.delete_key(&removed::patroni_key(&cluster.scope, &host))?;
            }
            patroni_state::resize(registry, &change.old, &cluster)?;
        }
    }
    Ok(())
}

/// Finishes the commit of an interrupted command, if there is one. Returns whether that command had this `summary`.
fn resume(dir: &Path, summary: &str) -> Result<bool, Failure> {
    let Some(report) = journal::finish(dir)? else { return Ok(false) };
    println!("{report}");
    Ok(report.starts_with(&format!("{summary} ")))
}

/// Commits the files, and says what is left to do.
fn finish(change: Change<'_>, summary: &str) -> Result<(), Failure> {
    let dir = change.dir;
    let old = change.old.clone();
    let new = change.new.clone();
    let departure = change.departure().map(str::to_owned);
    let report = format!("{summary} {}", next_steps(&change));

    change.record(&report)?;
    journal::finish(dir)?;
    if let Some(host) = departure {
        files::retire(dir, &host)?;
    }

    for dcs in new.regional_registries() {
        if new.servers(&dcs).len() != old.servers(&dcs).len() {
            super::warn_if_even(new.servers(&dcs).len());
        }
    }
    let mut warnings = new.warnings();
    warnings.retain(|warning| !old.warnings().contains(warning));
    warnings.extend(database_files::connection_warning(dir, &new));
    warnings.iter().for_each(|warning| eprintln!("seawall: warning: {warning}"));

    println!("{report}");
    Ok(())
}

fn next_steps(change: &Change<'_>) -> String {
    let Change { dir, old, new, .. } = change;
    let mut steps = vec![format!("Now update the hosts:\n  seawall cluster apply --dir {}", dir.display())];
    if change.departure().is_some() {
        steps.push(format!(
            "Unless you erase the old host, replace the secrets that it shared:\n  seawall cluster rotate all --dir {}",
            dir.display()
        ));
    }
    if old.name_servers() != new.name_servers() {
        steps.push(format!("Update your DNS from {}.", dir.join(regions::geodns::DELEGATION).display()));
    } else if new.topology.is_none() && old.manifest.hosts != new.manifest.hosts {
        steps.push(format!("Point the public names at {}.", new.manifest.hosts.join(", ")));
    }
    steps.push(format!("If you use Prometheus, copy {} again.", dir.join(prometheus::FILE).display()));
    steps.join("\n")
}
