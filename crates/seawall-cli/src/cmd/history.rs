//! `seawall history`: repairs the keyspace of chat's history tier.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use seawall_backup::uploads::{Repair, Report, Uploads};
use seawall_net::host::chain;
use seawall_net::systems::CHAT;
use serde_json::json;

use super::backup::progress::with_bar;
use super::terminal::{escape, print};
use crate::config::{Config, ConfigSource};
use crate::exit::Failure;
use crate::up::{System, check_data_directory, uploads};

/// What a restore says if it has left the keyspace alone.
pub(super) const NEXT_STEP: &str = "Chat's history tier is unchanged, and may lack messages of this moment. Unless this is \
    a rehearsal, run `seawall history restore --take-over` with chat's --config and --data.";

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Check every moved message, and put those that the keyspace lacks back from the backups, whether or not chat runs
    Restore {
        /// Take the keyspace from the installation that this one was restored from
        #[arg(long)]
        take_over: bool,
        /// Delete the messages that are neither in the keyspace nor in the backups, so that their channels work again
        #[arg(long)]
        forget_missing: bool,
        /// Data directory
        #[arg(long, value_name = "DIR", default_value = "./seawall-data")]
        data: PathBuf,
        #[command(flatten)]
        source: ConfigSource,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

pub(crate) fn run(verb: Verb) -> Result<ExitCode, Failure> {
    let Verb::Restore { take_over, forget_missing, data, source, json } = verb;
    crate::left_out::require(System::ALL.into_iter().find(|system| system.name() == CHAT.name).as_slice())?;
    let config = source.load()?;
    if !is_enabled(&config) {
        return Err(Failure::Usage("chat.history.nodes is not set; pass chat's --config".to_owned()));
    }
    check_data_directory(&data).map_err(Failure::Failed)?;
    seawall_backup::check_user(&data).map_err(|error| Failure::Failed(chain(&error)))?;
    crate::private::new_files();

    let uploads = uploads::of(&config, &data).map_err(Failure::Failed)?;
    let options = Repair { takes_over: take_over, forgets_missing: forget_missing };
    let Report { files, copied, missing, problems } = repair(&uploads, options);

    let report = json!({ "segments": files, "restored": copied, "missing": missing, "problems": problems });
    print(json, &report, || {
        if problems.is_empty() {
            format!("{files} segments, {copied} restored, {missing} forgotten")
        } else {
            let done = if copied > 0 { format!("{copied} segments restored\n") } else { String::new() };
            format!("{done}problem: {}", escape(&problems.join("; ")))
        }
    })?;
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn repair(uploads: &Uploads, options: Repair) -> Report {
    with_bar("restoring history", |progress| uploads.history().repair(options, progress))
}

pub(super) fn is_enabled(config: &Config) -> bool {
    uploads::in_directory(config, Path::new("")).history().is_enabled()
}

/// Also looks at the shards, since a restore often runs without the configuration, which is in the backup.
pub(super) fn is_used(config: &Config, restored: &Path) -> bool {
    is_enabled(config) || uploads::in_directory(config, restored).history().was_used() == Some(true)
}

/// Takes the keyspace over and completes it, if chat's shards are in the directory.
pub(super) fn take_over_restored(config: &Config, data: &Path) -> Result<(), Failure> {
    let uploads = uploads::in_directory(config, data);
    if !is_enabled(config) || !config.store.url.is_empty() || uploads.history().was_used() == Some(false) {
        return Ok(());
    }
    let options = Repair { takes_over: true, ..Repair::default() };
    let report = repair(&uploads, options);
    if report.problems.is_empty() {
        eprintln!("took the history tier over: {} segments, {} restored", report.files, report.copied);
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "the data is restored, but `seawall history restore --take-over` is left to do: {}",
        escape(&report.problems.join("; "))
    )))
}
