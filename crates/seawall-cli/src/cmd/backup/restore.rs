//! `seawall restore` of a data directory, or of some of its systems.

use std::path::Path;
use std::process::ExitCode;

use seawall_backup::catalog::Target;
use seawall_backup::restore::Restored;
use seawall_backup::snapshot::CONFIG_DIR;
use seawall_net::systems::{CHAT, FEED, GRAPH};
use seawall_store::claim::Probation;

use super::data::{failed, open};
use super::progress::with_bar;
use super::{replace, revocations};
use crate::cmd::history;
use crate::cmd::terminal::{escape, print};
use crate::config::Config;
use crate::exit::Failure;
use crate::up::System;
use crate::up::backup::finish::{Purpose, finish};
use crate::up::backup::layout::{FORGOTTEN_DIR, is_left_out};

/// What to restore.
#[derive(Clone, Default)]
pub(crate) struct Request {
    pub(crate) target: Target,
    /// Empty for all systems.
    pub(crate) only: Vec<System>,
    pub(crate) takes_over: bool,
    pub(crate) undoes_revocations: bool,
}

impl Request {
    fn includes_chat(&self) -> bool {
        self.only.is_empty() || self.only.iter().any(|system| system.name() == CHAT.name)
    }
}

pub(super) fn run(config: &Config, request: &Request, data: &Path, json: bool) -> Result<ExitCode, Failure> {
    crate::left_out::require(&request.only)?;
    crate::left_out::require_users_of(data)?;

    let is_in_place = !request.only.is_empty() && crate::up::check_data_directory(data).is_ok();
    let restored =
        if is_in_place { replace::run(config, request, data)? } else { into_empty(config, request, data)? };

    print(json, &restored, || {
        let mut lines = describe(&restored, &request.target, data);
        lines.extend(next_steps(config, request, &restored, data, is_in_place));
        lines.iter().map(|line| escape(line)).collect::<Vec<_>>().join("\n")
    })?;

    if request.takes_over {
        crate::cmd::installation::take_over(data).map_err(|error| {
            Failure::Failed(format!(
                "the data is restored, but `seawall installation take-over` is left to do: {error}"
            ))
        })?;
        if request.includes_chat() {
            history::take_over_restored(config, data)?;
        }
    }
    Ok(if restored.finished.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Restores into an empty or absent directory, as a new generation.
pub(crate) fn into_empty(config: &Config, request: &Request, data: &Path) -> Result<Restored, Failure> {
    let repository = open(config)?;
    let purpose = Purpose::Restore { takes_over: request.takes_over };
    // An opened backup shows the moment as it was, and accepts none of the registry's tokens.
    let may_lack_revocations =
        (request.target.until.is_some() || request.target.snapshot.is_some()) && !config.origin.is_isolated;
    let finish = |dir: &Path, position: &str| {
        let finished = finish(dir, position, config, purpose, &request.only)?;
        if may_lack_revocations && !request.undoes_revocations {
            revocations::repeat_from_backups(dir, &repository);
        }
        Ok(finished)
    };
    with_bar("restoring", |progress| repository.restore(&request.target, data, &finish, progress))
        .map_err(failed)
}

/// The moment that was reached, and what is missing from it.
pub(super) fn describe(restored: &Restored, target: &Target, data: &Path) -> Vec<String> {
    let Restored { restored_to, snapshot, finished, .. } = restored;
    let mut lines = vec![format!("restored {} to {restored_to}, from snapshot {snapshot}", data.display())];
    if let Some(until) = target.until.filter(|until| until > restored_to) {
        lines.push(format!("Nothing was archived between {restored_to} and {until}."));
    }
    lines.extend(finished.problems.iter().map(|problem| format!("problem: {problem}")));
    lines
}

fn describe_succession(data: &Path) -> String {
    let take_over = format!("`seawall installation take-over --data {}`", data.display());
    match Probation::of(data).as_ref().map(Probation::original) {
        None => "This copy replaces the original when it starts.".to_owned(),
        Some(Some(original)) => format!(
            "The original, {original}, still exists and keeps its backups, file stores, database and registrations. \
             To replace it, run {take_over}."
        ),
        Some(None) => format!(
            "If the old machine is lost or retired, run {take_over}. Otherwise backups, and uploads to a files.url, \
             wait 10 minutes for it, and registrations in another host's registry 2. This copy then replaces \
             even an original that is only stopped, but deletes nothing in a files.url."
        ),
    }
}

fn next_steps(
    config: &Config,
    request: &Request,
    restored: &Restored,
    data: &Path,
    is_in_place: bool,
) -> Vec<String> {
    let mut lines = Vec::new();
    if is_in_place {
        let aside = data.join(FORGOTTEN_DIR);
        lines
            .push(format!("The other systems are unchanged. Any replaced files are in {}.", aside.display()));
    } else if data.join(CONFIG_DIR).exists() {
        let saved = data.join(CONFIG_DIR);
        lines.push(format!(
            "The configuration file and the files that it names are in {}, under their old paths. Seawall does not \
             read them there, so copy back those that this machine lacks.",
            saved.display()
        ));
    }

    if !restored.finished.in_postgres.is_empty() || !config.store.url.is_empty() {
        lines.push("This does not include PostgreSQL. Restore it with --pgdata, or at its provider.".into());
    }
    let is_in_postgres =
        restored.finished.in_postgres.contains_key(CHAT.name) || !config.store.url.is_empty();
    let takes_keyspace = request.takes_over && history::is_enabled(config) && !is_in_postgres;
    if request.includes_chat() && !takes_keyspace && history::is_used(config, data) {
        lines.push(history::NEXT_STEP.to_owned());
    }
    let is_named = |name: &str| request.only.iter().any(|system| system.name() == name);
    if is_named(FEED.name) != is_named(GRAPH.name) {
        lines.push(
            "The feed keeps its posts and follows in the graph; --only feed,graph restores both.".into(),
        );
    }

    if !is_in_place && !request.takes_over {
        lines.push(describe_succession(data));
        #[cfg(feature = "operator")]
        if config.operator.scaling.group.iter().any(|(name, group)| group.is_application(name)) {
            lines.push(
                "The applications start with it, on their usual databases. With a worker, `seawall up` refuses \
                 until this copy has replaced the original."
                    .into(),
            );
        }
        lines.push("For a rehearsal, use `seawall backup open`.".into());
    }

    let names = |left_out: bool| {
        let systems = System::ALL.into_iter().filter(|system| is_left_out(data, *system) == left_out);
        systems.map(System::name).collect::<Vec<_>>()
    };
    let mut start = format!("seawall up --data {}", data.display());
    let left_out = names(true).join(",");
    if !left_out.is_empty() {
        lines.push(format!(
            "To add the rest: seawall restore --data {} --only {left_out} [--until TIME]",
            data.display()
        ));
        start = format!("{start} {}", names(false).join(" "));
    }

    let first = if is_in_place { "Next" } else { "Stop the old installation if it still runs, then" };
    lines.push(format!("{first}: {start}"));
    lines
}
