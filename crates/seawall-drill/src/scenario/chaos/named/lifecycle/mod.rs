//! Drill: the maintenance of a cluster's first year.
//!
//! After each step, [`effects`] looks at the machines, and [`secrets`] presents those that should no longer work.

mod effects;
mod secrets;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use tokio::time::sleep;

use self::secrets::{OldSecrets, Tally};
use super::measures::{self, FAILED_REQUESTS, ordinary};
use super::{play, schedule};
use crate::scenario::chaos::drill::Drill;
use crate::scenario::chaos::record::Run;
use crate::scenario::chaos::round::Player;
use crate::scenario::chaos::schedule::{Action, Kind};
use crate::scenario::chaos::site::Site;
use crate::scenario::matrix::chain;
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const FAILED_STEPS: &str = "failed steps";
const ACCEPTED_SECRETS: &str = "old secrets accepted";
const REFUSED_SECRETS: &str = "old secrets refused";
const SLOWEST: &str = "slowest request";

/// Lifetime of the certificates that the rotation issues.
const LIFETIME: Duration = Duration::from_secs(90);
/// Lets clients finish the requests that they began with the former CA.
const DRAIN: Duration = Duration::from_secs(2);
/// `--force` alone fails no request: each host drains for long enough that the one before it is back.
/// The pause outlasts both attempts of a client, which a quick restart would serve.
const STOP_WITHOUT_DRAINING: &str = "mkdir -p /run/systemd/system/seawall.service.d
    printf '%s\\n' '[Service]' KillSignal=SIGKILL 'ExecStartPre=sleep 25' >/run/systemd/system/seawall.service.d/kill.conf
    systemctl daemon-reload";

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "cluster-lifecycle",
    title: "under load, a cluster is upgraded, adds, removes and replaces a host, rotates every secret and outlives its certificates",
    promise: "no request that is retried once fails; no acknowledged write is lost (RPO 0); each old secret is refused",
    targets: &[
        Target::at_most(FAILED_STEPS, 0.0, "steps", "each has its effect, and `doctor` then finds nothing"),
        Target::at_most(FAILED_REQUESTS, 0.0, "requests", "after one retry on another balancer"),
        measures::LOST,
        measures::DUPLICATED,
        measures::WRONG,
        Target::at_most(ACCEPTED_SECRETS, 0.0, "attempts", "each is presented to every host"),
        Target::informational(REFUSED_SECRETS, "attempts", "each was accepted before"),
        Target::informational(SLOWEST, "s", "with its retry; a switchover holds requests"),
        measures::ACKNOWLEDGED,
    ],
    controls: &[
        NegativeControl { control: Control::Without(Mechanism::Handover), breaks: &[FAILED_REQUESTS] },
        NegativeControl { control: Control::Without(Mechanism::Revocation), breaks: &[ACCEPTED_SECRETS] },
    ],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { run(&ctx) }),
};

fn run(ctx: &RunContext) -> Result<Repeat, DrillError> {
    let mut schedule = schedule(include_str!("../../../../../schedules/cluster-lifecycle.toml"));
    let drains = !ctx.options.without.contains(&Mechanism::Handover);
    let revokes = !ctx.options.without.contains(&Mechanism::Revocation);
    schedule.rounds.retain(|round| match round.events[0].kind {
        Kind::Action(Action::Upgrade) => revokes || !drains || ctx.options.upgrade_from.is_some(),
        Kind::Action(Action::Rotate(_)) => drains,
        _ => drains && revokes,
    });

    let mut ctx = ctx.clone();
    if !drains {
        // The other hosts would take a killed one's ranges before any request fails.
        ctx.options.failpoint = Some("no-takeover".to_owned());
        // Release 0.2.0 would refuse that failpoint.
        ctx.options.upgrade_from = None;
    }
    play(&ctx, &SCENARIO, schedule, Lifecycle { drains, revokes, ..Lifecycle::default() })
}

#[derive(Default)]
struct Lifecycle {
    drains: bool,
    revokes: bool,
    old_secrets: RefCell<Tally>,
    failed_steps: Cell<u32>,
}

impl Lifecycle {
    async fn take_step(
        &self,
        player: &Player<'_>,
        action: Action,
        hosts: &[String],
        tally: &mut Tally,
    ) -> Result<(), DrillError> {
        match (action, hosts) {
            (Action::Upgrade, _) => self.upgrade(player.site).await?,
            (Action::Rotate(_), _) if !self.revokes => return self.rotate(player, tally).await,
            (Action::Rotate(_), _) => self.rotate(player, tally).await?,
            (Action::Remove | Action::Replace, [host]) => {
                let token = OldSecrets::copy(player, tally, host, &[secrets::HOST_TOKEN]).await?;
                player.act(action, hosts).await?;
                token.present(player, tally).await?;
                effects::check_stopped(player.site, host).await?;
            }
            _ => player.act(action, hosts).await?,
        }
        check_cluster(player.site).await
    }

    async fn upgrade(&self, site: &Site<'_>) -> Result<(), DrillError> {
        let binary = site.new_release().await?;
        for name in site.members().iter().filter(|_| !self.drains) {
            site.ssh(name, STOP_WITHOUT_DRAINING).await?;
        }
        site.apply((!self.drains).then_some("--force").as_slice()).await?;
        effects::check_binary(site, &binary).await
    }

    async fn rotate(&self, player: &Player<'_>, tally: &mut Tally) -> Result<(), DrillError> {
        let site = player.site;
        let old = OldSecrets::copy(player, tally, &site.members()[0], secrets::ALL).await?;
        let command = ["cluster", "rotate", "all", "--lifetime", &seawall_policy::duration::format(LIFETIME)];
        // It pauses once the hosts accept the old secrets and the new, so that clients can learn the new CA.
        site.seawall(&command).await?;
        site.publish(&site.members())?;
        sleep(DRAIN).await;
        if !self.revokes {
            site.seawall(&["cluster", "rotate", "all", "--failpoint=keep-old-secrets"]).await?;
            return old.present(player, tally).await;
        }

        site.seawall(&command).await?;
        let expiry = player.now() + LIFETIME;
        old.present(player, tally).await?;
        check_cluster(site).await?;

        sleep(expiry.since(player.now())).await;
        player.note("the certificates that the rotation issued have expired");
        effects::check_renewal(site).await
    }
}

/// Also moves the clients to new connections.
async fn check_cluster(site: &Site<'_>) -> Result<(), DrillError> {
    site.publish(&site.members())?;
    site.wait_for("doctor").await?;
    effects::check_members(site).await
}

impl Drill for Lifecycle {
    /// A step that fails is not repeated. The drill goes on, because a run is long.
    async fn perform(&self, player: &Player<'_>, action: Action, hosts: &[String]) -> Result<(), DrillError> {
        let mut tally = self.old_secrets.take();
        if let Err(error) = self.take_step(player, action, hosts, &mut tally).await {
            player.note(&format!("the step failed: {}", chain(&error)));
            self.failed_steps.set(self.failed_steps.get() + 1);
        }
        self.old_secrets.replace(tally);
        Ok(())
    }

    fn has_missed(&self) -> bool {
        self.old_secrets.borrow().accepted > 0
    }

    fn measure(&self, run: &Run, repeat: &mut Repeat) {
        let successes = ordinary(&run.record).filter(|request| request.error.is_none());
        repeat
            .record(SLOWEST, Value::seconds(successes.map(|request| request.end.since(request.start)).max()));
        repeat.record(FAILED_STEPS, Value::Measured(self.failed_steps.get().into()));
        self.old_secrets.borrow().record(repeat);
    }
}
