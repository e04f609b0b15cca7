//! Drill: the maintenance of a cluster's first year, done with `seawall cluster` on machines with systemd and sshd.
//!
//! [`steps`] is the maintenance, [`clients`] is the load,
//! and [`secrets`] presents secrets that should no longer work.

mod clients;
mod secrets;
mod steps;

use seawall_policy::Mono;
use seawall_rig::hosts::Network;

use self::clients::Clients;
use self::secrets::Tally;
use self::steps::Step;
use super::journal::Phase;
use super::{FAILED_REQUESTS, audit};
use crate::scenario::chaos::site::Site;
use crate::scenario::matrix::chain;
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

/// The load and the commands come from the fifth, as in the other drills.
const HOSTS: [&str; 6] = ["node1", "node2", "node3", "node4", "client", "node5"];

/// The whole load comes from one author.
const SETTINGS: &str = r#"
[feed.write_rate]
rate = "100/s"
burst = 1000

[chat.rates]
global = { rate = "10000/s", burst = 10000 }
messages = { rate = "10000/s", burst = 10000 }
changes = { rate = "10000/s", burst = 10000 }
reads = { rate = "10000/s", burst = 10000 }
"#;

const FAILED_STEPS: &str = "failed steps";
const ACCEPTED_SECRETS: &str = "old secrets accepted";
const REFUSED_SECRETS: &str = "old secrets refused";
const SLOWEST: &str = "slowest request";

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "cluster-lifecycle",
    title: "under load, a cluster is upgraded, adds, removes and replaces a host, rotates every secret and outlives its certificates",
    promise: "no request that is retried once fails; no acknowledged write is lost (RPO 0); each old secret is refused",
    targets: &[
        Target::at_most(FAILED_STEPS, 0.0, "steps", "each has its effect, and `doctor` then finds nothing"),
        Target::at_most(FAILED_REQUESTS, 0.0, "requests", "after one retry on another balancer"),
        audit::LOST,
        audit::DUPLICATED,
        audit::WRONG,
        Target::at_most(ACCEPTED_SECRETS, 0.0, "attempts", "each is presented to every host"),
        Target::informational(REFUSED_SECRETS, "attempts", "each was accepted before"),
        Target::informational(SLOWEST, "s", "with its retry; a switchover holds requests"),
        audit::ACKNOWLEDGED,
    ],
    controls: &[
        NegativeControl { control: Control::Without(Mechanism::Handover), breaks: &[FAILED_REQUESTS] },
        NegativeControl { control: Control::Without(Mechanism::Revocation), breaks: &[ACCEPTED_SECRETS] },
    ],
    repeats: 1,
    run_repeat: |ctx| {
        Box::pin(async move {
            super::on_network(&ctx, &SCENARIO, &HOSTS, async |network| measure(&ctx, network).await)
        })
    },
};

/// A cluster under load, and what has happened to it.
struct Lifecycle<'a> {
    ctx: &'a RunContext,
    site: Site<'a>,
    clients: Clients<'a>,
    old_secrets: Tally,
    events: Vec<(Mono, String)>,
}

async fn measure(ctx: &RunContext, network: &Network) -> Result<Repeat, DrillError> {
    progress("installing three hosts");
    let site = Site::install_three_hosts(ctx, network, SETTINGS).await?;
    let clients = Clients::start(ctx, &site).await?;
    let started = ctx.clock.now();
    let mut run = Lifecycle { ctx, site, clients, old_secrets: Tally::default(), events: Vec::new() };
    run.note(format!("the load started at {}", ctx.clock.wall()));

    let mut failed_steps = 0;
    for step in Step::selected(&ctx.options) {
        failed_steps += u32::from(!run.take(*step).await);
    }
    let mut repeat = Repeat::new(ctx.seed);
    repeat.record(FAILED_STEPS, Value::Measured(failed_steps.into()));
    run.old_secrets.record(&mut repeat);
    run.clients.stop(&mut repeat).await?;

    run.note("Seawall is killed on all hosts, and every write is read back".to_owned());
    for finding in run.clients.audit(&run.site, &mut repeat).await {
        run.note(finding);
    }
    run.events.sort_by_key(|(at, _)| *at);
    repeat.add_events(started, run.events);
    Ok(repeat)
}

impl Lifecycle<'_> {
    /// Returns whether the step succeeded. The drill goes on either way, because a run is long.
    async fn take(&mut self, step: Step) -> bool {
        let start = self.ctx.clock.now();
        self.note(step.describe(&self.ctx.options).to_owned());
        let outcome = step.run(self).await;
        if let Err(error) = &outcome {
            self.note(format!("  the step failed: {}", chain(error)));
        }

        let phase = Phase { start, end: self.ctx.clock.now() };
        for (at, failure) in self.clients.journal.describe_failures(&[phase]) {
            progress(&failure);
            self.events.push((at, failure));
        }
        outcome.is_ok()
    }

    fn note(&mut self, event: String) {
        progress(&event);
        self.events.push((self.ctx.clock.now(), event));
    }
}

#[expect(clippy::print_stderr, reason = "the report comes only after many minutes")]
fn progress(event: &str) {
    eprintln!("{}: {event}", SCENARIO.name);
}
