//! Runs the checks of a host's processes in the background, so that a slow one delays no repair and no heartbeat.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::Mono;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::App;
use crate::scaling::driver::probe::Probe;
use crate::scaling::driver::snapshot::Snapshot;
use crate::scaling::driver::table::Entry;

/// The result of a check that takes longer is left for a later round.
const WAIT_MAX: Duration = Duration::from_millis(100);

pub(super) struct Probed {
    pub(super) id: String,
    pub(super) began: Mono,
    pub(super) probe: Probe,
}

/// At most one check of each process, by its id.
#[derive(Default)]
pub(super) struct Probes(BTreeMap<String, oneshot::Receiver<Probed>>);

impl Probes {
    /// Does nothing while an earlier check of the process is running.
    pub(super) fn start(&mut self, app: &App, entry: Entry, snapshot: Snapshot) {
        let id = entry.spec.id.clone();
        if self.0.contains_key(&id) {
            return;
        }
        let (sender, receiver) = oneshot::channel();
        self.0.insert(id.clone(), receiver);

        let supervisor = app.supervisor.clone();
        let began = app.now();
        app.context().host.tasks.connection("operator-check", async move {
            tokio::select! {
                probe = supervisor.probe(&entry, &snapshot) => drop(sender.send(Probed { id, began, probe })),
                _ = supervisor.context.host.tasks.stopping() => {}
            }
        });
    }

    /// Returns the checks that have ended.
    pub(super) async fn collect(&mut self, app: &App) -> Vec<Probed> {
        let began = app.now();
        let mut ended = Vec::new();
        for (id, mut receiver) in std::mem::take(&mut self.0) {
            let rest = WAIT_MAX.saturating_sub(app.now().since(began));
            match timeout(rest, &mut receiver).await {
                Ok(result) => ended.extend(result.ok()),
                Err(_) => _ = self.0.insert(id, receiver),
            }
        }
        ended
    }
}
