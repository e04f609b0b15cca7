//! `seawall cluster apply`: makes the hosts match the operator's directory, over ssh.
//!
//! `render` says what each host should have and `survey` what it has. `plan` compares the two, `prepare` copies and
//! checks the files on all hosts, and `rollout` puts them into effect. Each host records what is left to do there
//! (`host.sh`), so the same command continues after any interruption.

mod backups;
mod binary;
mod difference;
mod effect;
mod history;
mod patronictl;
mod plan;
mod prepare;
mod removed;
mod render;
mod role;
mod rollout;
pub(super) mod settings;
mod sharing;
mod source;
mod ssh;
mod survey;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use seawall_deploy::directory::{self, Manifest};
use seawall_deploy::names;

use self::binary::Binary;
use self::history::History;
use self::plan::Plan;
pub(super) use self::removed::stop_host;
use self::role::Host;
use self::rollout::Rollout;
use self::ssh::{Ssh, on_each};
use self::survey::Survey;
use super::Existing;
use crate::cmd::terminal::{escape, print_line};
use crate::exit::Failure;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Args)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    existing: Existing,
    #[command(flatten)]
    options: Options,
}

#[derive(Args, Default)]
struct Options {
    /// Hosts to change (default: all)
    #[arg(value_name = "HOST", value_parser = names::host)]
    hosts: Vec<String>,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    /// The binary to install, even if it is older than the hosts' (default: this one)
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Leave each host's binary as it is
    #[arg(long, conflicts_with = "binary")]
    keep_binary: bool,
    /// Install the files, but start, reload and restart nothing
    #[arg(long)]
    no_start: bool,
    /// Replace files that were changed on a host, or from another copy of the directory
    #[arg(long)]
    overwrite: bool,
    /// Restart without a switchover and without waiting between hosts, which can cause an outage
    #[arg(long, conflicts_with = "no_start")]
    force: bool,
    /// How long to wait until a host may stop, and until it is healthy again (default: 5m)
    #[arg(long, value_name = "DURATION", value_parser = seawall_policy::duration::parse)]
    timeout: Option<Duration>,
}

pub(super) fn run(args: &ApplyArgs) -> Result<(), Failure> {
    let _lock = directory::lock(&args.existing.dir)?;
    if let Err(reminder) = super::rotate::refuse_if_unfinished(&args.existing.dir) {
        eprintln!("seawall: warning: {reminder}");
    }
    apply(&args.existing.dir, &args.options)
}

/// Applies `dir` to all hosts, which keep their binaries. The caller holds the directory's lock.
pub(super) fn push(dir: &Path) -> Result<(), Failure> {
    apply(dir, &Options { keep_binary: true, ..Options::default() })
}

/// Runs a shell script, which may contain secrets, and returns its standard output.
pub(super) fn run_as_root(dir: &Path, host: &str, script: &str) -> Result<String, Failure> {
    Ssh::new(dir)?.run_text(host, script)
}

fn apply(dir: &Path, options: &Options) -> Result<(), Failure> {
    let manifest = Manifest::read(dir)?;
    let hosts = select(render::hosts(dir, &manifest)?, &manifest, &options.hosts)?;
    let binary = (!options.keep_binary).then(|| Binary::read(options.binary.as_deref())).transpose()?;
    let mut history = History::read(dir)?;
    let ssh = Ssh::new(dir)?;

    let surveys = on_each(&hosts, |host| Survey::take(&ssh, host, binary.is_some())).map_err(advise(
        "Nothing was changed. `cluster apply` goes on without a host if you name the others.",
    ))?;
    let plans: Vec<Plan<'_>> =
        hosts.iter().zip(&surveys).map(|(host, found)| Plan::new(host, found, binary.as_ref())).collect();
    plans.iter().for_each(|plan| show(plan, options.dry_run));
    check(&plans, &history, options)?;
    retire_removed(&ssh, &manifest, &mut history, options)?;
    if options.dry_run {
        return Ok(());
    }

    // First, so that no host ever has a revision that this directory does not know.
    record(&plans, &ssh.revision, options, &mut history);
    history.write(dir)?;
    carry_out(&ssh, &plans, options)?;
    print_line(if options.no_start { "The files are installed." } else { "The hosts match the directory." })
        .map(drop)
}

fn select(mut hosts: Vec<Host>, manifest: &Manifest, names: &[String]) -> Result<Vec<Host>, Failure> {
    let known: Vec<String> = hosts.iter().map(|host| host.name.clone()).collect();
    if let Some(unknown) = names.iter().find(|name| !known.contains(name) && !manifest.removed.contains(name))
    {
        return Err(Failure::Usage(format!(
            "{unknown} is not a host of this cluster; it has {}",
            known.join(", ")
        )));
    }
    hosts.retain(|host| names.is_empty() || names.contains(&host.name));
    Ok(hosts)
}

fn show(plan: &Plan<'_>, in_full: bool) {
    if plan.steps.is_empty() {
        report(&plan.host.name, "up to date");
    } else if in_full {
        plan.describe().iter().for_each(|line| report(&plan.host.name, line));
    } else {
        let files: usize = plan.steps.iter().map(|step| step.changes.len()).sum();
        let plural = if files == 1 { "" } else { "s" };
        let binary = if plan.binary.is_some() { " and the binary" } else { "" };
        report(&plan.host.name, &format!("{files} file{plural}{binary} to change"));
    }
}

fn check(plans: &[Plan<'_>], history: &History, options: &Options) -> Result<(), Failure> {
    for plan in plans {
        if let Some(binary) = plan.binary {
            binary.refuse_downgrade(&plan.host.name, plan.found, history)?;
        }
    }
    let conflicts: Vec<String> =
        plans.iter().flat_map(|plan| plan.conflicts(history)).map(|text| escape(&text)).collect();
    if conflicts.is_empty() || options.overwrite {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "{}\nNothing was changed. --dry-run shows the differences, and --overwrite discards the hosts' versions.",
        conflicts.join("\n")
    )))
}

/// A removed host is often dead, so it is tried only once unless the user names it.
fn retire_removed(
    ssh: &Ssh,
    manifest: &Manifest,
    history: &mut History,
    options: &Options,
) -> Result<(), Failure> {
    for host in &manifest.removed {
        let is_named = options.hosts.contains(host);
        let is_due = is_named || (options.hosts.is_empty() && history.hosts.contains(host));
        if is_due && options.dry_run {
            report(host, "stop, and delete its configuration");
        } else if is_due {
            match removed::retire(ssh, host, history) {
                Err(error) if is_named => return Err(error),
                Err(error) => {
                    eprintln!("seawall: warning: {error}\n  If it returns, run: seawall cluster apply {host}")
                }
                Ok(()) => {}
            }
            history.hosts.remove(host);
        }
    }
    Ok(())
}

fn record(plans: &[Plan<'_>], revision: &str, options: &Options, history: &mut History) {
    for plan in plans {
        history.hosts.insert(plan.host.name.clone());
        // Another copy's run is accepted only if no host was left out, which may have its changes.
        if options.hosts.is_empty() && !history.knows(&plan.found.revision) {
            history::append(&mut history.revisions, &plan.found.revision);
        }
        if !plan.steps.is_empty() {
            history::append(&mut history.revisions, revision);
        }
        if let Some(binary) = plan.binary {
            history::append(&mut history.binaries, &binary.digest);
        }
    }
}

fn carry_out(ssh: &Ssh, plans: &[Plan<'_>], options: &Options) -> Result<(), Failure> {
    let rollout = Rollout {
        ssh,
        hosts: plans.iter().map(|plan| plan.host.name.as_str()).collect(),
        timeout: options.timeout.unwrap_or(DEFAULT_TIMEOUT),
        is_forced: options.force,
        starts_units: !options.no_start,
    };
    let changed: Vec<&Plan<'_>> = plans.iter().filter(|plan| !plan.steps.is_empty()).collect();
    let steps = changed.iter().flat_map(|plan| &plan.steps).collect();

    let prepared = on_each(&changed, |plan| prepare::run(ssh, plan));
    let checked = prepared.and_then(|_| sharing::check(ssh, plans)).map_err(advise("Nothing was installed."));
    let outcome = checked.and_then(|()| {
        rollout
            .run(steps)
            .map_err(advise("Correct the cause or undo your change, then run the command again."))
    });
    // The next run removes what this leaves.
    drop(on_each(&changed, |plan| ssh.call(&plan.host.name, &["clean_up"])));
    outcome
}

fn advise(advice: &str) -> impl Fn(Failure) -> Failure {
    move |failure| Failure::Failed(format!("{failure}\n{advice}"))
}

/// Prints progress. A closed pipe must not end a rollout.
fn report(host: &str, text: &str) {
    drop(print_line(&escape(&format!("{host}: {text}"))));
}
