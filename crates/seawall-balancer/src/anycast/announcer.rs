//! Renews the announcement's lease, and withdraws before the balancer drains.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::Host;
use seawall_policy::Mono;
use tokio::sync::watch;

use super::control::{BY_OPERATOR, Control};
use super::health::{self, Damper, Verdict};
use super::lease::{self, Announcement};
use crate::config::{Anycast, WhenUnhealthy};
use crate::exchange::Balancer;
use crate::kernel_l4;

const TICK: Duration = Duration::from_millis(100);
/// The lease outlasts a pause of three quarters of its length.
const RENEWALS_PER_LEASE: u32 = 4;

/// Takes a shared lock for as long as this process announces. It shows a stopping process that it has a successor.
pub(super) fn register(dir: &Path) -> io::Result<File> {
    fs::create_dir_all(dir)?;
    let file = File::options().create(true).append(true).open(dir.join("anycast.lock"))?;
    file.lock_shared()?;
    Ok(file)
}

pub(super) struct Announcer {
    config: Anycast,
    balancer: Arc<Balancer>,
    kernel_l4: watch::Receiver<kernel_l4::api::Status>,
    control: Arc<Control>,
    host: Host,
    /// From [`register`].
    presence: File,
    damper: Damper,
    /// The last announcement that the kernel has accepted, and when.
    renewed: Option<(Announcement, Mono)>,
    /// When routers last had a route to this node.
    last_announced: Option<Mono>,
}

impl Announcer {
    pub(super) fn new(
        config: Anycast,
        balancer: Arc<Balancer>,
        kernel_l4: watch::Receiver<kernel_l4::api::Status>,
        control: Arc<Control>,
        presence: File,
        host: &Host,
    ) -> Announcer {
        let (damper, host) = (Damper::new(config.hold_down, host.clock.now()), host.clone());
        Announcer {
            config,
            balancer,
            kernel_l4,
            control,
            host,
            presence,
            damper,
            renewed: None,
            last_announced: None,
        }
    }

    /// Returns when the listeners may close.
    pub(super) async fn run(mut self) {
        loop {
            if let Some((announcement, reason)) = self.decide() {
                self.announce(announcement, reason).await;
            }
            if !self.host.tasks.sleep(TICK).await {
                break;
            }
        }
        if self.host.plants.has("no-withdrawal") {
            return;
        }
        if self.presence.unlock().is_ok() && matches!(self.presence.try_lock(), Err(TryLockError::WouldBlock))
        {
            return tracing::info!("anycast announcement left to the other process");
        }
        drop(self.presence.unlock());
        self.announce(Announcement::Withdrawn, "the process is stopping".to_owned()).await;
        if let Some(last) = self.last_announced {
            tokio::time::sleep((last + self.config.withdraw_delay).since(self.host.clock.now())).await;
        }
    }

    /// The announcement and its reason. `None` leaves it to a predecessor, until health is known.
    fn decide(&mut self) -> Option<(Announcement, String)> {
        let observed = health::observe(&self.balancer.table(), &self.config.pools);
        let observed =
            self.kernel_l4.borrow().services.iter().map(health::of_service).fold(observed, Ord::max);
        match (self.damper.step(observed, self.host.clock.now()), self.config.when_unhealthy) {
            _ if self.control.is_withdrawn() => Some((Announcement::Withdrawn, BY_OPERATOR.to_owned())),
            (Verdict::Unknown, _) => None,
            (Verdict::Healthy, _) => Some((Announcement::Normal, "healthy".to_owned())),
            (Verdict::Unhealthy(why), WhenUnhealthy::LastResort) => {
                Some((Announcement::LastResort, why.clone()))
            }
            (Verdict::Unhealthy(why), WhenUnhealthy::Withdraw) => {
                Some((Announcement::Withdrawn, why.clone()))
            }
        }
    }

    async fn announce(&mut self, announcement: Announcement, reason: String) {
        let (now, lease) = (self.host.clock.now(), self.config.lease);
        if self.renewed.is_some_and(|(last, _)| last != Announcement::Withdrawn) {
            self.last_announced = Some(now);
        }
        let is_fresh = |(last, at)| last == announcement && now.since(at) < lease / RENEWALS_PER_LEASE;
        if !self.renewed.is_some_and(is_fresh) {
            let addresses = self.config.addresses.clone();
            let renewing = self.host.tasks.blocking(move || {
                // A network manager may have removed them.
                if announcement != Announcement::Withdrawn {
                    lease::add_addresses(&addresses)?;
                }
                lease::renew(announcement, lease)
            });
            if let Err(error) = renewing.await.unwrap_or_else(|panic| Err(panic.to_string())) {
                // The lease runs out by itself.
                return self.control.set_announcement(Announcement::Withdrawn, error);
            }
            self.renewed = Some((announcement, now));
        }
        self.control.set_announcement(announcement, reason);
    }
}
