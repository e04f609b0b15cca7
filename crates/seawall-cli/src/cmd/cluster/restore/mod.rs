//! `seawall cluster restore`: restores one host's part of a lost cluster.
//!
//! The same command runs on every host, in any order, and the hosts exchange nothing. Each derives its `roles` from its
//! configuration, plans both parts (`database`, `data`), looks for the old cluster (`original`), and only then writes.
//! The rest happens at the start: the newest restored registry founds the cluster, and Patroni clones the standbys.

mod data;
mod database;
mod destination;
mod original;
mod roles;
mod steps;

use std::path::PathBuf;

use clap::Args;
use seawall_deploy::names;
use seawall_net::host::chain;
use seawall_policy::Wall;

use self::data::DataPart;
use self::database::DatabasePart;
use self::roles::Roles;
use crate::cmd::terminal::{escape, print_line};
use crate::exit::Failure;

#[derive(Args)]
pub(crate) struct RestoreArgs {
    /// The moment to restore, such as 2026-11-20T14:03:07Z (default: all that was archived)
    #[arg(long, value_name = "TIME", value_parser = absolute_time)]
    until: Option<Wall>,
    /// Do not look for the old cluster, and take its backups and file stores over at once
    #[arg(long)]
    take_over: bool,
    /// Restore tokens, keys and passwords as they were, even those that were revoked or changed later
    #[arg(long)]
    undo_revocations: bool,
    /// Print this host's plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Seawall's configuration or the database's; repeat it for both (default: those of /etc/seawall/seawall.toml,
    /// /etc/patroni/backup.toml or backup-DATABASE.toml, and /etc/postgresql/seawall.toml that exist)
    #[arg(long, value_name = "FILE")]
    config: Vec<PathBuf>,
    /// Seawall's data directory; it must be empty or absent
    #[arg(long, value_name = "DIR", default_value = "/var/lib/seawall")]
    data: PathBuf,
    /// The database hosts, of which the first becomes the primary (default: as given to `cluster init`)
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', value_parser = names::host)]
    patroni: Vec<String>,
    /// Follow this PostgreSQL timeline, if two servers have archived
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    timeline: Option<u32>,
}

impl RestoreArgs {
    /// The target, for messages and receipts.
    fn moment(&self) -> String {
        let time = self.until.map_or("the end of its archive".to_owned(), |until| until.to_string());
        match self.timeline {
            Some(timeline) => format!("{time} (timeline {timeline})"),
            None => time,
        }
    }
}

fn absolute_time(text: &str) -> Result<Wall, String> {
    if text.trim().ends_with("ago") {
        return Err("that would be another moment on each host; write 2026-11-20T14:03:07Z".to_owned());
    }
    seawall_backup::time::parse(text, Wall(0))
}

pub(super) fn run(args: &RestoreArgs) -> Result<(), Failure> {
    crate::private::new_files();
    let roles = Roles::find(args)?;

    let data = roles.seawall.as_ref().map(|role| DataPart::plan(role, args)).transpose()?;
    let databases = roles.databases.iter().map(|role| DatabasePart::plan(role, &roles, args));
    let databases = databases.collect::<Result<Vec<_>, _>>()?;
    if args.dry_run {
        return Ok(());
    }

    let mut may_use_database = args.take_over;
    if !args.take_over {
        original::require_closed_ports(&roles)?;
        may_use_database = original::is_database_unused(&roles)?;
        databases.iter().try_for_each(DatabasePart::require_no_primary)?;
    }

    // PostgreSQL is first, because only its replay shows whether the archive reaches the moment.
    databases.iter().try_for_each(DatabasePart::restore)?;
    data.iter().try_for_each(|data| data.restore(may_use_database))?;

    steps::next(&roles, args).iter().try_for_each(|line| say(line))
}

fn say(line: &str) -> Result<(), Failure> {
    print_line(&escape(line)).map(drop)
}

fn failed(error: impl std::error::Error + 'static) -> Failure {
    Failure::Failed(escape(&chain(&error)))
}
