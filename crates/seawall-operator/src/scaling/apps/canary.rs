//! Compares the traffic of a new release with that of the old one, until the deploy ends.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use seawall_policy::Mono;

use super::App;
use super::plan::{Failure, Plan, Reports, healthy};
use super::rollout::Judgement;
use super::view::{AppInstance, DeployKind, DeployState};
use crate::traffic::{self, Look, Reading, Verdict, WATCH_MAX, WATCH_MIN};

const READ_INTERVAL: Duration = Duration::from_secs(1);
const UNREACHABLE: &str = "the canary passes its check on its host, but no balancer sends it requests; see `seawall balancer backends`";

struct Watch {
    deploy: u32,
    since: Mono,
    last_read: Mono,
    before: Reading,
    /// Includes those that have been replaced: on a quiet site, the rest have too few requests to compare with.
    old: BTreeSet<SocketAddr>,
}

/// In memory only: after a crash, the canary is watched again from the start.
#[derive(Default)]
pub(super) struct Canary(Option<Watch>);

impl Canary {
    pub(super) async fn judge(&mut self, app: &App, plan: &Plan, reports: &Reports) -> Judgement {
        let deploy = plan.advancing().filter(|deploy| deploy.kind != DeployKind::Rollback);
        let instance = deploy.and_then(|deploy| healthy(reports, deploy.to).next());
        let (Some(deploy), Some(instance)) = (deploy, instance) else {
            self.0 = None;
            return Judgement::Pending;
        };

        let now = app.now();
        let Some(watch) = self.0.as_mut().filter(|watch| watch.deploy == deploy.id) else {
            let before = traffic::read(app.context(), app.service()).await;
            self.0 =
                Some(Watch { deploy: deploy.id, since: now, last_read: now, before, old: BTreeSet::new() });
            return Judgement::Pending;
        };
        if now.since(watch.last_read) < READ_INTERVAL {
            return Judgement::Pending;
        }
        watch.last_read = now;

        let watched = now.since(watch.since);
        let is_final = deploy.state == DeployState::Canary && watched >= WATCH_MAX;
        let look = if is_final { Look::Final } else { Look::Interim };
        let new = addresses(reports, deploy.to);
        watch.old.extend(addresses(reports, deploy.from));
        let old = Vec::from_iter(watch.old.iter().copied().filter(|address| !new.contains(address)));

        let verdict = if new.is_empty() || old.is_empty() {
            Verdict::TooLittleTraffic
        } else {
            let after = traffic::read(app.context(), app.service()).await;
            let verdict = traffic::compare(&watch.before, &after, &new, &old, look);
            let is_unreachable =
                plan.canary().is_some() && is_eligible(&after, &old) && !is_eligible(&after, &new);
            if is_unreachable && !matches!(verdict, Verdict::Worse(_)) {
                return if is_final { failed(instance, UNREACHABLE) } else { Judgement::Pending };
            }

            if verdict == Verdict::Unknown {
                watch.before = after;
            }
            verdict
        };

        match verdict {
            Verdict::Worse(regression) => failed(instance, &regression.to_string()),
            _ if watched < WATCH_MIN => Judgement::Pending,
            Verdict::NoWorse => Judgement::Passed("on errors and latency"),
            Verdict::TooLittleTraffic => {
                Judgement::Passed("by health alone, with too few requests to compare")
            }
            Verdict::Unknown if is_final => {
                Judgement::Passed("by health alone, as the balancers cannot be read")
            }
            Verdict::Suspect | Verdict::Unknown => Judgement::Pending,
        }
    }
}

fn failed(instance: &AppInstance, cause: &str) -> Judgement {
    Judgement::Failed(Failure { instance: instance.id.clone(), ..Failure::new(cause) })
}

fn is_eligible(reading: &Reading, addresses: &[SocketAddr]) -> bool {
    addresses.iter().any(|address| reading.backend(*address).eligible)
}

fn addresses(reports: &Reports, release: u32) -> Vec<SocketAddr> {
    healthy(reports, release).filter_map(|instance| instance.address).collect()
}
