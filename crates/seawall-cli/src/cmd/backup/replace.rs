//! `seawall restore --only` into a data directory that exists: replaces some systems, and keeps the others.
//!
//! The directory keeps its generation, so to its backups this is one more change. A system counts as left out while its
//! files are exchanged, so after a crash it does not start until the command is repeated.

use std::path::Path;

use seawall_backup::STATE_DIR;
use seawall_backup::restore::Restored;
use seawall_store::installation::{Engine, Installation, Record, Refusal, Relation};

use super::data::{failed, open};
use super::restore::{Request, into_empty};
use crate::config::Config;
use crate::exit::Failure;
use crate::up::System;
use crate::up::backup::finish::remove_directory;
use crate::up::backup::layout;

const STAGING_DIR: &str = "replace.tmp";

pub(super) fn run(config: &Config, request: &Request, data: &Path) -> Result<Restored, Failure> {
    seawall_backup::check_user(data).map_err(failed)?;
    let _locks = layout::lock_stopped(data).map_err(Failure::Failed)?;
    let installation = Installation::open(data).map_err(failed)?;

    let staging = data.join(STATE_DIR).join(STAGING_DIR);
    let clear = || remove_directory(&staging).map_err(|error| Failure::cannot_write(&staging, error));
    clear()?;

    // The staged generation never runs, so it takes nothing over.
    let request = Request { takes_over: false, ..request.clone() };
    let result = into_empty(config, &request, &staging).and_then(|restored| {
        let own = installation.record().map_err(failed)?;
        check_fit(&own, data, &staging, &request.only)?;
        if !request.undoes_revocations {
            super::revocations::repeat_from_directory(&staging, data, &open(config)?);
        }

        for system in &request.only {
            layout::mark_left_out(data, *system).map_err(|error| Failure::cannot_write(data, error))?;
        }
        for system in System::ALL.into_iter().filter(|system| request.only.contains(system)) {
            exchange(&installation, data, &staging, system)?;
        }
        Ok(restored)
    });
    clear().and(result)
}

fn check_fit(own: &Record, data: &Path, staging: &Path, systems: &[System]) -> Result<(), Failure> {
    let remedy = "restore into a new directory";
    let staged = Installation::open(staging).and_then(|staged| staged.record()).map_err(failed)?;
    if own.identity.relation_to(&staged.identity) == Relation::Foreign {
        return Err(failed(Refusal::new(
            data.display(),
            &own.identity,
            "the backup",
            &staged.identity,
            remedy,
        )));
    }

    for (set, _) in systems.iter().copied().flat_map(layout::sets) {
        if is_in_postgres(own, set) && !is_in_postgres(&staged, set) {
            return Err(Failure::Failed(format!(
                "{set} has moved to PostgreSQL since that backup; {remedy}"
            )));
        }
    }
    Ok(())
}

fn is_in_postgres(record: &Record, set: &str) -> bool {
    record.sets.get(set).is_some_and(|set| set.engine == Engine::Postgres)
}

fn exchange(installation: &Installation, data: &Path, staging: &Path, system: System) -> Result<(), Failure> {
    let cannot_write = |error| Failure::cannot_write(data, error);
    let own = installation.record().map_err(failed)?;
    // Analytics may have a database of its own.
    let sets: Vec<_> =
        layout::sets(system).map(|(set, _)| set).filter(|set| !is_in_postgres(&own, set)).collect();

    for set in &sets {
        installation.forget(set).map_err(failed)?;
    }
    layout::set_directories_aside(data, system).map_err(cannot_write)?;

    for entry in layout::entries(staging, system).map_err(failed)? {
        layout::move_entry(&staging.join(&entry), &data.join(&entry)).map_err(cannot_write)?;
    }
    for set in &sets {
        installation.adopt_files(set).map_err(failed)?;
    }
    layout::mark_restored(data, system).map_err(cannot_write)
}
