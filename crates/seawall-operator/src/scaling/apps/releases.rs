//! One host's snapshots of an application's releases. They come only from its own configuration.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_net::host::{Fault, chain};
use seawall_policy::Mono;

use super::App;
use super::plan::{Failure, Plan, Reports};
use super::view::AppInstance;
use crate::scaling::driver::snapshot::Snapshot;
use crate::scaling::record::shorten;

/// Between attempts to take a snapshot of the same release.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

struct Attempt {
    release: u32,
    /// Counts from 1 for each release.
    number: u32,
    at: Mono,
    /// `None` if the files are those of an earlier release.
    failure: Option<Failure>,
}

#[derive(Default)]
pub(super) struct Releases {
    pub(super) snapshots: BTreeMap<u32, Snapshot>,
    /// The definition at the operator's start or reload, until a deploy reads it again.
    loaded: Option<Result<Snapshot, Failure>>,
    failed: Option<Attempt>,
}

impl Releases {
    pub(super) async fn load(app: &App, snapshots: BTreeMap<u32, Snapshot>) -> Releases {
        let loaded = Some(take_snapshot(app).await);
        Releases { snapshots, loaded, failed: None }
    }

    /// Takes the snapshot that `plan` calls for.
    pub(super) async fn prepare(&mut self, app: &App, plan: &Plan, reports: &Reports) {
        let Some(release) = plan.configured_release(reports) else {
            self.failed = None;
            return;
        };
        let at = app.now();
        let is_recent = |failed: &Attempt| failed.release == release && at.since(failed.at) < RETRY_INTERVAL;
        if self.snapshots.contains_key(&release) || self.failed.as_ref().is_some_and(is_recent) {
            return;
        }

        let number = self.failed_attempts(release).saturating_add(1);
        self.loaded = None;
        self.failed = None;
        match take_snapshot(app).await {
            Ok(snapshot) if !plan.is_preparing() && self.is_outdated(&snapshot, release, plan, reports) => {
                self.failed = Some(Attempt { release, number, at, failure: None });
            }
            Ok(snapshot) => _ = self.snapshots.insert(release, snapshot),
            Err(failure) => self.failed = Some(Attempt { release, number, at, failure: Some(failure) }),
        }
    }

    /// A host that was away during a deploy has probably missed its files too, and must not run the old ones as `release`.
    fn is_outdated(&self, snapshot: &Snapshot, release: u32, plan: &Plan, reports: &Reports) -> bool {
        let Some((&earlier, _)) = self.snapshots.iter().rfind(|(_, known)| *known == snapshot) else {
            return false;
        };
        let runs_elsewhere = plan.is_on_any_host(release, reports);
        runs_elsewhere && !reports.values().any(|report| report.are_identical(earlier, release))
    }

    fn has_outdated_files(&self) -> bool {
        self.failed.as_ref().is_some_and(|failed| failed.failure.is_none())
    }

    /// The newest snapshot stays even if it was rejected, so that it is not taken for a change.
    pub(super) fn prune(&mut self, plan: &Plan, running: &[AppInstance]) {
        // The old snapshots are what identifies them.
        if self.has_outdated_files() {
            return;
        }

        let mut kept: Vec<u32> = running.iter().map(|instance| instance.release).collect();
        kept.push(plan.release);
        kept.extend(plan.previous);
        kept.extend(plan.deploys.first().map(|deploy| deploy.from));
        kept.extend(self.snapshots.keys().next_back());
        self.snapshots.retain(|release, _| kept.contains(release));
    }

    /// The loaded definition, if it differs from the current release.
    fn other_definition(&self, plan: &Plan) -> Option<&Snapshot> {
        let loaded = self.loaded.as_ref()?.as_ref().ok()?;
        (self.snapshots.get(&plan.release)? != loaded).then_some(loaded)
    }

    pub(super) fn is_changed(&self, plan: &Plan) -> bool {
        let Some(loaded) = self.other_definition(plan) else { return false };
        let Some(current) = self.snapshots.get(&plan.release) else { return false };

        let newest = self.snapshots.values().next_back();
        let rolled_back = plan.rolled_back().and_then(|release| self.snapshots.get(&release));
        ![newest, rolled_back].into_iter().flatten().any(|rejected| repeats(loaded, rejected, current))
    }

    /// Why there is no snapshot of `release`.
    pub(super) fn failure(&self, release: u32) -> Option<&Failure> {
        self.failed.as_ref().filter(|failed| failed.release == release)?.failure.as_ref()
    }

    pub(super) fn failed_attempts(&self, release: u32) -> u32 {
        self.failed.as_ref().filter(|failed| failed.release == release).map_or(0, |failed| failed.number)
    }

    pub(super) fn error(&self, plan: &Plan) -> Option<String> {
        if let Some(failure) = self.failure(plan.release) {
            return Some(failure.cause.clone());
        }
        if let Some(Err(failure)) = &self.loaded {
            return Some(format!("the configured version cannot be deployed: {}", failure.cause));
        }
        if plan.in_progress().is_none()
            && let Some(loaded) = self.other_definition(plan)
            && !self.is_changed(plan)
        {
            return Some(shorten(&format!(
                "the configured version was reverted or rolled back; deploy it to try again, from {}",
                loaded.dir.display()
            )));
        }

        let remedy = if self.has_outdated_files() { "its files are updated" } else { "the next deploy" };
        let has_missed = plan.in_progress().is_none() && !self.snapshots.contains_key(&plan.release);
        has_missed.then(|| {
            format!("this host has missed release {}, and runs nothing until {remedy}", plan.release)
        })
    }

    /// Each release, with the oldest one whose snapshot is identical.
    pub(super) fn summary(&self) -> BTreeMap<u32, u32> {
        let mut summary = BTreeMap::new();
        for (release, snapshot) in &self.snapshots {
            let oldest = self.snapshots.iter().find(|(_, other)| *other == snapshot);
            summary.insert(*release, oldest.map_or(*release, |(oldest, _)| *oldest));
        }
        summary
    }
}

/// Whether `loaded` would bring back the code of a rejected release. An edit of a variable is no request for that.
fn repeats(loaded: &Snapshot, rejected: &Snapshot, current: &Snapshot) -> bool {
    let has_its_command = loaded.command == rejected.command && loaded.command != current.command;
    loaded == rejected || (loaded.dir == rejected.dir && (loaded.dir != current.dir || has_its_command))
}

/// Always reads the files: the configuration in memory is older than the last `seawall deploy`.
async fn take_snapshot(app: &App) -> Result<Snapshot, Failure> {
    let group = match app.supervisor.launch.read_group.clone() {
        Some(reader) => {
            let name = app.name.clone();
            let read = app.context().host.tasks.blocking(move || (reader.0)(&name)).await;
            let group = read.unwrap_or_else(|panic| Err(Fault::new(panic.to_string())));
            group.map_err(|fault| Failure::new(&chain(&fault)))?
        }
        None => app.group.clone(),
    };

    *app.start_timeout.lock() = group.start_timeout;
    app.supervisor.resolve(&group).await.map_err(|error| Failure::new(&error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scaling::apps::plan::Report;
    use crate::scaling::{Deploy, DeployKind, DeployState};

    fn snapshot(program: &str) -> Snapshot {
        Snapshot { command: vec![program.to_owned()], ..Snapshot::default() }
    }

    #[test]
    fn rejected_definition_is_kept_and_is_no_change() {
        let plan = Plan { release: 3, previous: Some(2), ..Plan::new(1) };
        let snapshots = (1..).zip(["old", "good", "good", "bad", "worse"].map(snapshot)).collect();
        let mut releases = Releases { snapshots, ..Releases::default() };

        releases.prune(&plan, &[]);
        assert_eq!(releases.summary(), BTreeMap::from([(2, 2), (3, 2), (5, 5)]));

        for (program, is_changed) in [("good", false), ("worse", false), ("fixed", true)] {
            releases.loaded = Some(Ok(snapshot(program)));
            assert_eq!(releases.is_changed(&plan), is_changed, "{program}");
        }
    }

    #[test]
    fn unchanged_files_are_outdated_if_the_release_has_changed_elsewhere() {
        let releases = Releases { snapshots: BTreeMap::from([(1, snapshot("old"))]), ..Releases::default() };
        for (files, elsewhere, expected) in [
            ("old", vec![(1, 1), (3, 3)], true),
            ("old", vec![(2, 2), (3, 2)], true),
            ("new", vec![(1, 1), (3, 3)], false),
            ("old", vec![(1, 1), (3, 1)], false),
            ("old", vec![], false),
        ] {
            let report = Report { releases: BTreeMap::from_iter(elsewhere), ..Report::default() };
            let reports = Reports::from([("a".to_owned(), report)]);
            let is_outdated = releases.is_outdated(&snapshot(files), 3, &Plan::new(1), &reports);
            assert_eq!(is_outdated, expected, "{files} {reports:?}");
        }
    }

    #[test]
    fn missed_release_is_not_taken_from_wrong_files_while_the_registry_lacks_the_reports() {
        let releases = Releases { snapshots: BTreeMap::from([(1, snapshot("old"))]), ..Releases::default() };
        let rollback = Deploy { kind: DeployKind::Rollback, state: DeployState::Done, ..Deploy::default() };
        let shares = BTreeMap::from([("a".to_owned(), BTreeMap::from([(2, 1)]))]);
        let mut plan = Plan { release: 2, deploys: vec![rollback], shares, ..Plan::new(1) };
        let reports = Reports::new();

        assert!(releases.is_outdated(&snapshot("old"), 2, &plan, &reports));
        assert_eq!(plan.configured_release(&reports), None);

        // The coordinator has found that no live host has the release.
        plan.shares.clear();
        assert!(!releases.is_outdated(&snapshot("old"), 2, &plan, &reports));
        assert_eq!(plan.configured_release(&reports), Some(2));
    }

    #[test]
    fn restart_does_not_undo_a_rollback() {
        let rollback =
            Deploy { kind: DeployKind::Rollback, state: DeployState::Done, from: 2, ..Deploy::default() };
        let plan = Plan { previous: Some(2), deploys: vec![rollback], ..Plan::new(1) };
        let snapshots = (1..).zip(["good", "bad", "worse"].map(snapshot)).collect();
        let releases = Releases { snapshots, loaded: Some(Ok(snapshot("bad"))), ..Releases::default() };
        assert!(!releases.is_changed(&plan));
    }

    #[test]
    fn changed_variable_does_not_bring_back_reverted_code() {
        let in_dir = |dir: &str| Snapshot { dir: dir.into(), ..snapshot("shop") };
        for ([current, reverted, mut loaded], is_changed) in [
            (["v1", "v2", "v2"].map(in_dir), false),
            (["v1", "v2", "v1"].map(in_dir), true),
            (["v1", "v2", "v3"].map(in_dir), true),
            (["v1", "v1", "v1"].map(in_dir), true),
            (["good", "bad", "bad"].map(snapshot), false),
        ] {
            loaded.env.insert("MODE".to_owned(), "live".to_owned());
            let snapshots = BTreeMap::from([(1, current), (2, reverted)]);
            let releases = Releases { snapshots, loaded: Some(Ok(loaded)), failed: None };

            assert_eq!(releases.is_changed(&Plan::new(1)), is_changed, "{:?}", releases.loaded);
            assert_eq!(releases.error(&Plan::new(1)).is_none(), is_changed);
        }
    }
}
