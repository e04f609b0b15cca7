//! The state that the announcer, the monitor of BIRD and the admin API share. Its changes go to the log and the metrics.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use seawall_net::host::Host;
use seawall_net::problem::Problem;
use seawall_net::telemetry::{Counter, Family, Gauge};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::api::{Session, Status};
use super::lease::Announcement;
use crate::config::{Anycast, Neighbor};
use crate::live::{Directory, audit, directory};

/// Holds `true` while an operator has withdrawn the node.
const WITHDRAWN_FILE: &str = "anycast-withdrawn.json";
pub(super) const BY_OPERATOR: &str = "withdrawn by an operator";
const EFFECT_TIMEOUT: Duration = Duration::from_secs(6);
const STATES: [&str; 5] = ["announced", "last-resort", "withdrawn", "no-session", "unknown"];

#[derive(Default)]
struct Observed {
    /// With its reason. `None` until health is known.
    announcement: Option<(Announcement, String)>,
    /// `None` while BIRD does not respond.
    sessions: Option<Vec<Session>>,
    bird_error: Option<String>,
}

type Gauges = Family<[(&'static str, String); 1], Gauge>;

pub(crate) struct Control {
    config: Anycast,
    directory: Directory,
    host: Host,
    is_withdrawn: AtomicBool,
    /// Held from an access to [`WITHDRAWN_FILE`] until `is_withdrawn` is set, so that no older value follows a newer.
    file: Mutex<()>,
    observed: watch::Sender<Observed>,
    states: Gauges,
    bgp_up: Gauges,
    bfd_up: Gauges,
    bird_error: Gauge,
    changes: Counter,
}

impl Control {
    pub(super) fn new(config: &Anycast, directory: Directory, host: &Host) -> Control {
        let metrics = &host.metrics;
        Control {
            config: config.clone(),
            directory,
            host: host.clone(),
            is_withdrawn: AtomicBool::new(false),
            file: Mutex::new(()),
            observed: watch::Sender::default(),
            states: metrics.gauges("anycast_state", "1 for the current state of the announcement"),
            bgp_up: metrics.gauges("anycast_bgp_up", "1 if the BGP session is established"),
            bfd_up: metrics.gauges("anycast_bfd_up", "1 if the BFD session is up"),
            bird_error: metrics
                .gauge("anycast_bird_error", "1 while BIRD does not respond or runs another configuration"),
            changes: metrics.counter("anycast_changes", "Changes of what the node announces"),
        }
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.is_withdrawn.load(Ordering::Relaxed)
    }

    /// Adopts the operator's choice on disk.
    pub(super) async fn load(&self) -> Result<(), String> {
        let _file = self.file.lock().await;
        let is_withdrawn = self.directory.read(|dir| directory::load(dir, WITHDRAWN_FILE)).await?;
        self.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);
        Ok(())
    }

    /// Waits for the first announcement or withdrawal. A new process is ready only then, so that during a binary
    /// upgrade the old one renews the lease until this one does.
    pub(crate) async fn decided(&self) {
        let mut observed = self.observed.subscribe();
        tokio::select! {
            _ = observed.wait_for(|observed| observed.announcement.is_some()) => {}
            _ = self.host.tasks.stopping() => {}
        }
    }

    pub(super) fn set_announcement(&self, announcement: Announcement, reason: String) {
        let last = self.observed.borrow().announcement.clone();
        if last.as_ref().is_none_or(|last| (last.0, &last.1) != (announcement, &reason)) {
            tracing::info!(?announcement, reason, "anycast announcement changed");
            self.changes.inc_by(last.is_some_and(|last| last.0 != announcement).into());
            self.observed.send_modify(|observed| observed.announcement = Some((announcement, reason)));
            self.export();
        }
    }

    pub(super) fn set_sessions(&self, sessions: Option<Vec<Session>>, bird_error: Option<String>) {
        let before = self.status();
        if let Some(error) = bird_error.as_ref().filter(|_| bird_error != before.bird_error) {
            tracing::error!(error, "BIRD is not usable");
        }
        for (old, new) in before.neighbors.iter().zip(sessions.iter().flatten()) {
            match (old.is_established(), new.is_established()) {
                (false, true) => tracing::info!(neighbor = %new.address, "BGP session established"),
                (true, false) => tracing::warn!(neighbor = %new.address, state = new.bgp, "BGP session lost"),
                _ => {}
            }
        }
        self.observed
            .send_modify(|observed| (observed.sessions, observed.bird_error) = (sessions, bird_error));
        self.export();
    }

    fn export(&self) {
        let status = self.status();
        self.bird_error.set(status.bird_error.is_some().into());
        for state in STATES {
            self.states.get_or_create(&[("state", state.to_owned())]).set((state == status.state).into());
        }
        for session in &status.neighbors {
            let labels = [("neighbor", session.address.to_string())];
            self.bgp_up.get_or_create(&labels).set(session.is_established().into());
            if let Some(bfd) = &session.bfd {
                self.bfd_up.get_or_create(&labels).set((bfd == "up").into());
            }
        }
    }

    pub(super) fn status(&self) -> Status {
        let Observed { announcement, sessions, bird_error } = &*self.observed.borrow();
        let (announcement, reason) =
            announcement.clone().unwrap_or((Announcement::Withdrawn, "starting".to_owned()));
        let state = match (announcement, sessions) {
            (Announcement::Withdrawn, _) => "withdrawn",
            (_, None) => "unknown",
            (_, Some(sessions)) if !sessions.iter().any(Session::is_established) => "no-session",
            (Announcement::Normal, _) => "announced",
            (Announcement::LastResort, _) => "last-resort",
        };
        let unknown = |neighbor: &Neighbor| Session {
            address: neighbor.address,
            bgp: "unknown".to_owned(),
            bfd: neighbor.has_bfd().then(|| "unknown".to_owned()),
        };
        Status {
            state: state.to_owned(),
            reason,
            prefixes: self.config.routes().iter().map(|(ip, len)| format!("{ip}/{len}")).collect(),
            bird_error: bird_error.clone(),
            neighbors: sessions.clone().unwrap_or_else(|| self.config.neighbor.iter().map(unknown).collect()),
        }
    }

    /// Stores the choice before it takes effect: an acknowledged withdrawal must outlast a restart.
    pub(super) async fn set_withdrawn(&self, is_withdrawn: bool, by: SocketAddr) -> Result<Status, Problem> {
        let file = self.file.lock().await;
        let saving = self.directory.change(move |dir| directory::save(dir, WITHDRAWN_FILE, &is_withdrawn));
        saving.await.map_err(Problem::unavailable)?;
        self.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);
        drop(file);
        let action = if is_withdrawn { "withdraw" } else { "announce" };
        audit::record(&self.directory, self.host.clock.wall(), action, &by.to_string(), "anycast").await;
        let has_effect = |observed: &Observed| {
            observed.announcement.as_ref().is_some_and(|(_, reason)| (reason == BY_OPERATOR) == is_withdrawn)
        };
        let is_in_time =
            timeout(EFFECT_TIMEOUT, self.observed.subscribe().wait_for(has_effect)).await.is_ok();
        is_in_time.then(|| self.status()).ok_or_else(|| {
            Problem::outcome_unknown("stored, but not yet in effect; see `seawall balancer anycast status`")
        })
    }
}
