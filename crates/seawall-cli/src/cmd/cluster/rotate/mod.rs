//! `seawall cluster rotate`: replaces the cluster's secrets while it serves.
//!
//! The new secrets are recorded first (`state`). Each phase then rewrites the directory, sends it through `apply`, and
//! tries the secrets against the running servers. Hosts in adjacent phases work together, and a phase can be repeated,
//! so the command may be interrupted anywhere.

mod ca;
mod database;
mod keys;
mod layout;
mod state;
pub(super) mod step;
#[cfg(test)]
mod tests;
mod tokens;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use seawall_deploy::authority::CA_CERTIFICATE;
use seawall_deploy::directory::{self, ADMIN_TOKEN, METRICS_TOKEN};

use self::layout::Layout;
use self::state::{Phase, Rotation, Secrets};
use self::step::Step;
use super::{Existing, Validity, apply};
use crate::exit::Failure;

/// Each part of a process looks at its files once a second, and not all of them can be asked what they have loaded.
const RELOAD_TIME: Duration = Duration::from_secs(3);

#[derive(Args)]
pub(crate) struct RotateArgs {
    /// What to replace
    #[arg(value_enum)]
    secrets: Secrets,
    #[command(flatten)]
    existing: Existing,
    /// Do not stop to let you give the new CA to clients
    #[arg(long)]
    no_pause: bool,
    /// File with a token that may write the registry's shared tokens (default: DIR/admin.token)
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    validity: Validity,
    /// Enable a failpoint, to verify that a drill detects the fault
    #[arg(long, hide = true, value_name = "FAULT", value_parser = ["keep-old-secrets"])]
    failpoint: Option<String>,
}

/// The replacement of one kind of secret. The methods run in this order in each phase, and may be repeated.
trait Change {
    /// Puts the directory into `phase`.
    fn write(&self, layout: &Layout, phase: Phase) -> Result<(), Failure>;

    /// Changes what is not a file, once the hosts have the files.
    fn activate(&self, _: &Layout, _: Phase) -> Result<(), Failure> {
        Ok(())
    }

    /// Adds what must hold before the next phase.
    fn checks(&self, layout: &Layout, phase: Phase, steps: &mut Steps) -> Result<(), Failure>;
}

/// Steps by the host that runs them.
#[derive(Default)]
struct Steps(BTreeMap<String, Vec<Step>>);

impl Steps {
    fn on(&mut self, host: &str) -> &mut Vec<Step> {
        self.0.entry(host.to_owned()).or_default()
    }

    fn run(&self, dir: &Path) -> Result<(), Failure> {
        for (host, steps) in &self.0 {
            // One line, so it cannot end the here-document.
            let json = serde_json::to_string(steps).map_err(Failure::internal)?;
            apply::run_as_root(
                dir,
                host,
                &format!("seawall cluster rotate-step <<'STEPS'\n{json}\nSTEPS\n"),
            )?;
        }
        Ok(())
    }
}

/// A host that joined now would lack some of the new secrets.
pub(super) fn refuse_if_unfinished(dir: &Path) -> Result<(), Failure> {
    Rotation::read(dir)?.map_or(Ok(()), |rotation| Err(unfinished(&rotation)))
}

fn unfinished(rotation: &Rotation) -> Failure {
    Failure::Failed(format!(
        "a rotation is unfinished; first run `seawall cluster rotate {}`",
        rotation.secrets
    ))
}

pub(super) fn run(args: &RotateArgs) -> Result<(), Failure> {
    let dir = &args.existing.dir;
    let _lock = directory::lock(dir)?;
    let layout = Layout::read(dir, args.token_file.clone().unwrap_or_else(|| dir.join(ADMIN_TOKEN)))?;
    let mut rotation = match Rotation::read(dir)? {
        Some(rotation) if rotation.secrets == args.secrets => rotation,
        Some(other) => return Err(unfinished(&other)),
        None => begin(args, &layout)?,
    };

    loop {
        println!("{}", rotation.phase.title());
        run_phase(&rotation, &layout).map_err(|error| {
            Failure::Failed(format!(
                "{error}\nThe rotation is unfinished. Run this command again to continue."
            ))
        })?;

        let Some(next) = rotation.phase.next() else { break };
        if next == Phase::Drop && args.failpoint.is_some() {
            eprintln!("warning: failpoint enabled; the old secrets stay valid");
            break;
        }
        rotation.phase = next;
        rotation.save(dir)?;
        if next == Phase::Use && rotation.ca.is_some() && !args.no_pause {
            println!(
                "Paused; the old secrets still work. {} now has both CAs.\n\
                 Give it to every client that trusts the old one, then run this command again.",
                dir.join(CA_CERTIFICATE).display()
            );
            return Ok(());
        }
    }

    Rotation::delete(dir)?;
    print_summary(&rotation, dir);
    Ok(())
}

fn begin(args: &RotateArgs, layout: &Layout) -> Result<Rotation, Failure> {
    let rotation = Rotation::plan(args.secrets, layout, args.validity.lifetime())?;

    // An older release would take a file with two Raft keys for one other key.
    let nothing = Steps(layout.all().map(|role| (role.host.clone(), Vec::new())).collect());
    nothing.run(&layout.dir).map_err(|error| {
        Failure::Failed(format!(
            "{error}\nNothing was changed. Every host must be up and run this release; see `seawall cluster apply`."
        ))
    })?;
    // Refuses a stale copy of the directory before it gets secrets of its own.
    apply::push(&layout.dir)?;

    rotation.save(&layout.dir).map(|()| rotation)
}

fn run_phase(rotation: &Rotation, layout: &Layout) -> Result<(), Failure> {
    let phase = rotation.phase;
    rotation.changes().try_for_each(|change| change.write(layout, phase))?;
    apply::push(&layout.dir)?;
    rotation.changes().try_for_each(|change| change.activate(layout, phase))?;

    let mut checks = Steps::default();
    rotation.changes().try_for_each(|change| change.checks(layout, phase, &mut checks))?;
    checks.run(&layout.dir)?;
    if phase.next().is_some() {
        std::thread::sleep(RELOAD_TIME);
    }
    Ok(())
}

fn print_summary(rotation: &Rotation, dir: &Path) {
    println!("Done: every host refuses the old secrets. Back up {} again.", dir.display());
    if rotation.ca.is_some() {
        println!("Give {CA_CERTIFICATE} to the clients once more, so that they stop trusting the old CA.");
    }
    if rotation.tokens.is_some() {
        println!("{ADMIN_TOKEN} and {METRICS_TOKEN} are unchanged; replace them with `seawall token`.");
    }
    if rotation.secrets == Secrets::All && rotation.database.is_none() {
        println!("The database's password is unchanged: {}.", database::NOT_OURS);
    }
}
