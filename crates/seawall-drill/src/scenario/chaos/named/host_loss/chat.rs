//! Drill: chat hosts fail one after another. Each is a gateway and an owner at once.
//!
//! The sessions have a stock library's heartbeat of 41 s, so they leave a silent gateway only if the balancer closes
//! their connections.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use seawall_rig::Endpoint;

use super::{Load, measures, play};
use crate::chat::listener::Listener;
use crate::scenario::chaos::record::PlayedEvent;
use crate::scenario::chaos::round::Player;
use crate::scenario::hosts::scale::chat::{self, Guilds, MEMBERS, Sessions};
use crate::scenario::hosts::scale::pacer::Pacer;
use crate::scenario::hosts::setup::CHAT_PORT;
use crate::scenario::{
    Control, DrillError, Mechanism, NegativeControl, Repeat, RunContext, Scenario, Target, Value,
};

const RECOVERY: &str = "until every session receives again";
const RESUMES: &str = "resumes";
const FAILED: &str = "failed sends";
const GUILDS: usize = 100;
const MESSAGES_PER_SECOND: f64 = 200.0;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "chat-host-loss",
    title: "50 times, a host of a chat cluster loses power, is killed, frozen or cut off, with 1,000 sessions at 200 \
            messages/s",
    promise: "every session resumes within 15 s (RTO), and receives exactly the committed messages, once and in order",
    targets: &[
        Target::at_most(
            RECOVERY,
            15.0,
            "s",
            "from the fault until each has a message that was sent after it",
        ),
        chat::LOST,
        chat::WRONG,
        chat::SESSIONS_LOST,
        measures::LOST,
        measures::DUPLICATED,
        measures::WRONG,
        Target::informational(RESUMES, "resumes", "of all sessions"),
        Target::informational(FAILED, "requests", "each is sent again with its nonce"),
        chat::DELIVERIES,
    ],
    controls: &[NegativeControl {
        control: Control::Without(Mechanism::Journal),
        breaks: &[chat::LOST.name, chat::SESSIONS_LOST.name],
    }],
    repeats: 1,
    run_repeat: |ctx| Box::pin(async move { run(ctx) }),
};

fn run(mut ctx: RunContext) -> Result<Repeat, DrillError> {
    if ctx.options.without.contains(&Mechanism::Journal) {
        ctx.options.failpoint = Some("no-journal".to_owned());
    }
    play::<Chat>(&ctx, &SCENARIO)
}

struct Chat {
    guilds: Arc<Guilds>,
    sessions: Sessions,
    sending: Pacer,
    recoveries: RefCell<Vec<Option<Duration>>>,
}

impl Load for Chat {
    const SYSTEM: &str = "chat";
    const PORT: u16 = CHAT_PORT;
    const FAULT_TIME: Duration = Duration::from_secs(5);
    const ROUNDS: usize = 50;

    async fn start(player: &Player<'_>, endpoint: Endpoint) -> Result<Chat, DrillError> {
        let ctx = player.ctx;
        let guilds = Guilds::create(&endpoint, GUILDS).await?;
        let sessions = guilds.connect(ctx, endpoint.clone(), 0..MEMBERS, None).await?;
        let sending = Pacer::start(endpoint, ctx.clock.clone(), guilds.clone(), GUILDS, MESSAGES_PER_SECOND);
        Ok(Chat { guilds, sessions, sending, recoveries: RefCell::default() })
    }

    async fn during(&self, player: &Player<'_>, fault: &PlayedEvent) -> Result<(), DrillError> {
        let delivered = self.sessions.wait_for_delivery(&self.guilds, player.now()).await;
        let recovery = delivered.map(|at| at.since(fault.span.start));
        self.recoveries.borrow_mut().push(recovery);

        let Some(recovery) = recovery else {
            return Err(DrillError::not_serving("not every session received a message", chat::WAIT_MAX));
        };
        player.note(&format!("every session receives again after {recovery:.1?}"));
        Ok(())
    }

    fn measure_faults(&self, repeat: &mut Repeat) {
        repeat.record(RECOVERY, Value::longest(self.recoveries.take().into_iter()));
    }

    async fn finish(self, player: &Player<'_>, repeat: &mut Repeat) -> Result<(), DrillError> {
        let failed = self.sending.stop(|line| player.note(line)).await;
        let resumes: u32 = self.sessions.by_guild.iter().flatten().map(Listener::resumes).sum();
        repeat.record(FAILED, Value::Measured(failed as f64));
        repeat.record(RESUMES, Value::Measured(resumes.into()));

        for anomaly in self.sessions.check(&self.guilds, repeat).await? {
            player.note(&anomaly);
        }
        Ok(())
    }
}
