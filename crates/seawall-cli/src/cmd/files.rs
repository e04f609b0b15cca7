//! `seawall files`: repairs the file stores of chat and the feed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use seawall_backup::uploads::Report;
use seawall_net::host::chain;

use super::terminal::{escape, print};
use crate::config::ConfigSource;
use crate::exit::Failure;
use crate::up::{check_data_directory, uploads};

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Put the files that a file store has lost back from the backups, whether or not the systems run
    Restore {
        /// Give up the files that are in no backup, so that a lost file store accepts uploads again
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
    let Verb::Restore { forget_missing, data, source, json } = verb;
    let config = source.load()?;
    crate::left_out::require_uploaders(&config)?;
    check_data_directory(&data).map_err(Failure::Failed)?;
    seawall_backup::check_user(&data).map_err(|error| Failure::Failed(chain(&error)))?;
    crate::private::new_files();
    let uploads = uploads::of(&config, &data).map_err(Failure::Failed)?;

    let mut reports = BTreeMap::new();
    for system in uploads.systems() {
        let failed = |error| Report { problems: vec![chain(&error)], ..Report::default() };
        reports.insert(system, uploads.repair(system, forget_missing).unwrap_or_else(failed));
    }

    print(json, &reports, || {
        reports.iter().map(|(system, report)| describe(system, report)).collect::<Vec<_>>().join("\n")
    })?;
    let is_complete = reports.values().all(|report| report.problems.is_empty());
    Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn describe(system: &str, Report { files, copied, missing, problems }: &Report) -> String {
    if problems.is_empty() {
        format!("{system}: {files} files, {copied} restored, {missing} forgotten")
    } else {
        format!("{system}: {copied} restored; {}", escape(&problems.join("; ")))
    }
}
