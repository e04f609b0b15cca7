//! `seawall installation`: shows a data directory's record, and changes it where a refusal says to.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use seawall_net::host::chain;
use seawall_net::systems::{FEED, SHARDED};
use seawall_store::installation::{DatabaseAccess, Engine, Identity, Installation, Pin, Record, SetRecord};

use super::terminal::{escape, print, table};
use crate::config::sharded::set_names;
use crate::exit::Failure;
use crate::up::backup::layout::lock_stopped;
use crate::up::check_data_directory;

#[derive(Args)]
pub(crate) struct InstallationArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// Data directory
    #[arg(long, value_name = "DIR", default_value = "./seawall-data", global = true)]
    data: PathBuf,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum Verb {
    /// Show the id, the restores, and where each system's data is (the default)
    Show,
    /// Let a restored directory use its database although other processes do
    Rejoin,
    /// Rejoin, and take the backup location and the file stores from the copy that holds them
    TakeOver,
    /// Let systems start on another or an empty store; their SQLite files move to DIR/forgotten
    Forget(Sets),
    /// Accept SQLite files that were copied here from another directory
    Adopt(Sets),
    /// Let the feed use a graph that it has refused
    TrustGraph {
        /// The graph's identity, as the feed's /-/ready gives it
        #[arg(value_parser = |text: &str| Identity::from_label(text).ok_or("copy it from the feed's /-/ready"))]
        identity: Identity,
    },
}

#[derive(Args)]
struct Sets {
    /// The systems, which must be stopped; links includes analytics
    #[arg(value_name = "SYSTEM", required = true, value_parser = set_names())]
    names: Vec<String>,
}

impl Sets {
    fn all(&self) -> impl Iterator<Item = &str> {
        let mut sets: Vec<&str> = self.names.iter().map(String::as_str).collect();
        for system in SHARDED {
            if sets.contains(&system.name) {
                sets.extend_from_slice(system.other_sets);
            }
        }
        sets.into_iter()
    }
}

pub(crate) fn run(args: &InstallationArgs) -> Result<ExitCode, Failure> {
    let data = &args.data;
    check_data_directory(data).map_err(Failure::Failed)?;

    match &args.verb {
        None | Some(Verb::Show) => {}
        Some(Verb::Rejoin) => open(data)?.rejoin().map_err(failed)?,
        Some(Verb::TakeOver) => {
            take_over(data)?;
            eprintln!(
                "Running processes take over within 30 s, and others when they start; see `seawall status`."
            );
        }
        Some(Verb::Forget(sets)) => forget(data, sets)?,
        Some(Verb::Adopt(sets)) => {
            let _lock = lock_stopped(data).map_err(Failure::Failed)?;
            let installation = open(data)?;
            sets.all().try_for_each(|set| installation.adopt_files(set)).map_err(failed)?;
        }
        Some(Verb::TrustGraph { identity }) => trust_graph(data, identity)?,
    }

    let Some(record) = Record::read(data).map_err(failed)? else {
        return Err(Failure::Failed(format!(
            "{} gets its identity at the next `seawall up`",
            data.display()
        )));
    };
    print(args.json, &record, || describe(&record))?;
    Ok(ExitCode::SUCCESS)
}

/// Running processes notice it, and otherwise it applies at the next start.
pub(crate) fn take_over(data: &Path) -> Result<(), Failure> {
    open(data)?.rejoin().map_err(failed)?;
    seawall_store::claim::request_take_over(data).map_err(|error| Failure::cannot_write(data, error))
}

fn forget(data: &Path, sets: &Sets) -> Result<(), Failure> {
    let _lock = lock_stopped(data).map_err(Failure::Failed)?;
    let installation = open(data)?;
    for set in sets.all() {
        let moved = installation.forget(set).map_err(failed)?;
        if let Some(directory) = moved.first().and_then(|file| file.parent()) {
            eprintln!("The files of {set} are now in {}, which is not backed up.", directory.display());
        }
    }
    Ok(())
}

fn trust_graph(data: &Path, graph: &Identity) -> Result<(), Failure> {
    let installation = open(data)?;
    let Some(feed) = installation.record().map_err(failed)?.sets.remove(FEED.name) else {
        return Err(Failure::Failed(format!(
            "no feed has run on {}; pass the feed's --data",
            data.display()
        )));
    };
    installation
        .pin_graph(&Pin { identity: graph.clone(), used_by: feed.identity.generation().id })
        .map_err(failed)
}

fn open(data: &Path) -> Result<Installation, Failure> {
    seawall_backup::check_user(data).map_err(failed)?;
    Installation::open(data).map_err(failed)
}

fn describe(record: &Record) -> String {
    let mut lines = vec![record.identity.to_string()];
    for generation in record.identity.lineage().iter().rev().filter(|generation| generation.number > 0) {
        let position = escape(&generation.position);
        lines.push(format!(
            "  generation {}.{} was restored from {position}",
            generation.number, generation.id
        ));
    }

    let row = |(name, set): (&String, &SetRecord)| {
        let engine = if set.engine == Engine::Sqlite { "SQLite" } else { "PostgreSQL" };
        [name.clone(), engine.to_owned(), set.shards.to_string(), set.identity.label()]
    };
    if !record.sets.is_empty() {
        lines.push(table(["DATA", "ENGINE", "INITIAL SHARDS", "IDENTITY"], record.sets.iter().map(row)));
    }

    lines.extend(record.graph.iter().map(|pin| format!("The feed uses the graph {}.", pin.identity.label())));
    if record.database_access == DatabaseAccess::Refused {
        lines.push(
            "Other processes use its database. `seawall installation rejoin` lets it join them.".to_owned(),
        );
    }
    lines.join("\n")
}

fn failed(error: impl Error + 'static) -> Failure {
    Failure::Failed(chain(&error))
}
