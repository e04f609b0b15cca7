//! `seawall backup` and `seawall restore`. They work on files and the repository, with or without a running process.

mod data;
pub(crate) mod open;
mod parts;
pub(super) mod postgres;
pub(super) mod progress;
mod replace;
pub(crate) mod restore;
pub(super) mod revocations;

use std::fs::{self, File};
use std::io::Write;
use std::num::NonZeroU32;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use seawall_backup::catalog::{Hold, Target};
use seawall_net::clock::SystemClock;
use seawall_net::file::sync_parent;
use seawall_policy::{Clock, Wall};
use serde_json::json;

use self::parts::{Part, Parts};
use super::terminal::print;
use crate::config::{Config, ConfigSource};
use crate::exit::Failure;
use crate::up::System;
use crate::up::backup::layout;

#[derive(Args)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    verb: Verb,
    /// Act on this part alone (default: the data directory, and PostgreSQL if backup.postgres.data_dir is set)
    #[arg(long, value_name = "PART", global = true)]
    only: Option<Part>,
    #[command(flatten)]
    common: Common,
}

/// The flags of all backup and restore commands.
#[derive(Args)]
struct Common {
    /// Directory or s3://BUCKET/PREFIX that holds the backups (default: backup.url)
    #[arg(long, visible_aliases = ["to", "from"], value_name = "URL", global = true)]
    url: Option<String>,
    /// age identity that encrypts and decrypts them (default: backup.identity_file)
    #[arg(long, value_name = "FILE", global = true)]
    identity_file: Option<PathBuf>,
    #[command(flatten)]
    source: ConfigSource,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum Verb {
    /// Take a snapshot now, whether or not the systems are running
    #[command(after_help = "  seawall backup run --data ./seawall-data --url /srv/backups")]
    Run {
        /// Data directory
        #[arg(long, value_name = "DIR", default_value = "./seawall-data")]
        data: PathBuf,
        /// Copy all of PostgreSQL, not only what has changed
        #[arg(long)]
        full: bool,
    },
    /// Show the snapshots, the periods that can be restored to the second, and the holds
    List,
    /// Serve a read-only copy of a backup on free loopback ports, until Ctrl-C
    ///
    /// The copy connects to nothing else, so it is safe beside the running installation.
    #[command(after_help = "  seawall backup open --until \"10m ago\"")]
    Open {
        #[command(flatten)]
        target: TargetArgs,
        /// Directory with room for the copy (default: the system's temporary directory)
        #[arg(long, value_name = "DIR")]
        scratch: Option<PathBuf>,
    },
    /// Restore into a scratch directory and check the result, then read all other backups
    ///
    /// Exits 1 if anything is damaged or missing, or a part of the installation is in no backup.
    Verify {
        #[command(flatten)]
        target: TargetArgs,
        /// Read only what the test restore needs
        #[arg(long)]
        quick: bool,
        /// Directory with room for the restored data (default: the system's temporary directory)
        #[arg(long, value_name = "DIR")]
        scratch: Option<PathBuf>,
    },
    /// Delete the backups that backup.keep and the holds no longer need
    Prune {
        /// Only show what would be deleted
        #[arg(long)]
        dry_run: bool,
    },
    /// Place a legal hold, which keeps backups from being pruned
    ///
    /// Without --since and --until it covers all backups, including future ones.
    #[command(
        after_help = "  seawall backup hold case-114 --since 2026-11-01T00:00:00Z --until 2026-11-20T00:00:00Z"
    )]
    Hold {
        /// Name of the hold
        name: String,
        /// Start of the period to keep
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        since: Option<Wall>,
        /// End of the period to keep
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        until: Option<Wall>,
    },
    /// Remove a legal hold
    Release {
        /// Name of the hold
        name: String,
    },
    /// Make this host's PostgreSQL archive its WAL with pgBackRest, and test that
    ///
    /// Exits 1 while a step is left to you, such as restarting the server.
    Setup {
        /// Make this server the one that is backed up, even if another still archives
        #[arg(long)]
        take_over: bool,
    },
    /// Back up, prune and verify this host's PostgreSQL on schedule, where `seawall up` does not
    Schedule {
        /// Keep the metrics in this file, for the textfile collector of node_exporter
        #[arg(long, value_name = "FILE")]
        metrics_file: Option<PathBuf>,
    },
    /// Create an age identity for backup.identity_file, and print its public key
    Keygen {
        /// File to create
        file: PathBuf,
    },
}

#[derive(Args)]
struct TargetArgs {
    /// The moment to restore, such as 2026-11-20T14:03:07Z or "10m ago" (default: the newest)
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Wall>,
    /// Restore this snapshot; with --until, start from it
    #[arg(long, value_name = "ID")]
    snapshot: Option<String>,
}

#[derive(Args)]
pub(crate) struct RestoreArgs {
    /// Data directory to create; it must be empty or absent, except with --only
    #[arg(long, value_name = "DIR", default_value = "./seawall-data")]
    data: PathBuf,
    /// Restore PostgreSQL instead, into this empty or absent directory
    #[arg(long, value_name = "DIR", conflicts_with = "data")]
    pgdata: Option<PathBuf>,
    /// Follow this PostgreSQL timeline, if two servers have archived
    #[arg(long, value_name = "N", requires = "pgdata", conflicts_with = "snapshot")]
    timeline: Option<NonZeroU32>,
    /// Restore these systems alone; in a stopped data directory, they replace the present ones
    #[arg(long, value_name = "SYSTEM", value_delimiter = ',', conflicts_with = "pgdata")]
    only: Vec<System>,
    /// Take the backup location, file store, history tier and database over at once, even if the original still runs
    #[arg(long, conflicts_with = "pgdata")]
    take_over: bool,
    /// Restore tokens, keys and passwords as they were, even those that were revoked or changed later
    #[arg(long)]
    undo_revocations: bool,
    /// Enable a failpoint, to verify that a drill detects the fault
    #[arg(long, hide = true, value_name = "FAULT", value_parser = ["ignore-until"])]
    failpoint: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    common: Common,
}

fn parse_time(text: &str) -> Result<Wall, String> {
    seawall_backup::time::parse(text, SystemClock::new().wall())
}

impl From<TargetArgs> for Target {
    fn from(TargetArgs { until, snapshot }: TargetArgs) -> Target {
        Target { until, snapshot }
    }
}

impl Common {
    /// The configuration, with the flags applied.
    fn config(&self) -> Result<Config, Failure> {
        let flags = [
            ("url", self.url.clone()),
            ("identity_file", self.identity_file.as_ref().map(|f| f.display().to_string())),
        ];
        let flags = flags
            .into_iter()
            .filter_map(|(key, value)| Some(format!("backup.{key}={}", toml::Value::String(value?))));
        let set: Vec<String> = self.source.set.iter().cloned().chain(flags).collect();
        let config = Config::load_for(self.source.file.as_deref(), &set, &[])?;
        if !config.backup.is_enabled() {
            return Err(Failure::Usage("no backup location: pass --url or set backup.url".to_owned()));
        }
        Ok(config)
    }
}

pub(crate) fn run(BackupArgs { verb, only, common }: BackupArgs) -> Result<ExitCode, Failure> {
    crate::private::new_files();
    let json = common.json;
    let done = |result: Result<(), Failure>| result.map(|()| ExitCode::SUCCESS);
    if let Verb::Keygen { file } = &verb {
        return done(generate_key(file, json));
    }
    let config = &common.config()?;
    let parts = Parts::new(config, only, json);
    let usage = |problem: &str| Err(Failure::Usage(problem.to_owned()));
    match verb {
        Verb::Run { data, full } => parts
            .protect(&|coverage| done(data::back_up(config, &data, coverage, json)), &|_| {
                done(postgres::back_up(config, full, json))
            }),
        Verb::List => parts.run(&|| done(data::list(config, json)), &|| done(postgres::list(config, json))),
        Verb::Open { .. } if !parts.data => usage("this command is only for the data directory"),
        Verb::Open { target, scratch } => open::run(config, target.into(), scratch.as_deref(), json),
        Verb::Verify { target, .. } if target.snapshot.is_some() && parts.data && parts.postgres => {
            usage("--snapshot needs --only data or --only postgres")
        }
        Verb::Verify { scratch: Some(_), .. } if !parts.data => {
            usage("PostgreSQL is verified in backup.postgres.work_dir, not in --scratch")
        }
        Verb::Verify { target, quick, scratch } => {
            let target = &target.into();
            parts.protect(
                &|coverage| data::verify(config, target, quick, scratch.as_deref(), coverage, json),
                &|coverage| postgres::verify(config, target, quick, coverage, json),
            )
        }
        Verb::Prune { dry_run } => parts.run(&|| done(data::prune(config, dry_run, json)), &|| {
            done(postgres::prune(config, dry_run, json))
        }),
        Verb::Hold { name, since, until } => {
            let hold = &Hold { from: since, until };
            parts.protect(&|_| done(data::hold(config, &name, hold, json)), &|_| {
                done(postgres::hold(config, &name, hold, json))
            })
        }
        Verb::Release { name } => parts.run(&|| done(data::release(config, &name, json)), &|| {
            done(postgres::release(config, &name, json))
        }),
        Verb::Setup { .. } | Verb::Schedule { .. } if only == Some(Part::Data) => {
            usage("this command is only for PostgreSQL")
        }
        Verb::Setup { take_over } => postgres::setup(config, take_over, json),
        Verb::Schedule { metrics_file } => done(postgres::schedule(config, metrics_file.as_deref())),
        Verb::Keygen { .. } => unreachable!("it needs no configuration, and has run above"),
    }
}

pub(crate) fn restore(mut args: RestoreArgs) -> Result<ExitCode, Failure> {
    crate::private::new_files();
    let config = args.common.config()?;
    if args.failpoint.is_some() {
        args.target.until = None;
    }
    let request = restore::Request {
        target: args.target.into(),
        only: args.only.into_iter().map(layout::owner_of_files).collect(),
        takes_over: args.take_over,
        undoes_revocations: args.undo_revocations,
    };

    if let Some(pgdata) = args.pgdata {
        postgres::restore(&config, &request, &pgdata, args.timeline.map(NonZeroU32::get), args.common.json)?;
        return Ok(ExitCode::SUCCESS);
    }
    restore::run(&config, &request, &args.data, args.common.json)
}

fn generate_key(file: &Path, json: bool) -> Result<(), Failure> {
    let (identity, public_key) = seawall_backup::keys::generate();
    // Replacing a key would make its backups unreadable.
    let created = File::options().write(true).create_new(true).mode(0o600).open(file);
    let written = created.and_then(|mut out| {
        let synced = out.write_all(identity.as_bytes()).and_then(|()| out.sync_all());
        // A partial key would make the next attempt fail.
        synced.and_then(|()| sync_parent(file)).inspect_err(|_| drop(fs::remove_file(file)))
    });
    written.map_err(|error| Failure::cannot_write(file, error))?;
    print(json, &json!({ "public_key": public_key }), || {
        let file = file.display();
        format!(
            "public key: {public_key}\nKeep a copy of {file} on another machine: the backups are unreadable without it."
        )
    })
}
