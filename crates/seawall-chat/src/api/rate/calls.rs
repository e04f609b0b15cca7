//! Sends charges to coordinators. Each has one call in flight, and charges that arrive meanwhile share the next, so the
//! cost of a charge falls as the load rises.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use seawall_cluster::ownership::{Member, Ownership};
use seawall_net::host::Host;
use seawall_policy::{Clock, Mono};
use tokio::sync::{mpsc, oneshot};

use super::cluster::PATH;
use super::cluster::{Charge, Verdict};

/// Charges in one call, and in the queue to the task that makes the calls.
const CHARGES_MAX: usize = 1024;
/// A charge or a verdict takes under 256 bytes.
pub(super) const BYTES_MAX: usize = 256 * CHARGES_MAX;
/// A request waits this long for a silent coordinator, or twice as long if a slow call is ahead of it.
const TIMEOUT: Duration = Duration::from_millis(250);
/// A call may have to open its connection, which a timeout closes: TCP, TLS and the request.
const ROUND_TRIPS: u32 = 3;
/// How long a coordinator is not asked after a failed call.
const PAUSE: Duration = Duration::from_secs(1);

type Pending = (Charge, oneshot::Sender<Verdict>);

pub(super) struct Calls(mpsc::Sender<(Arc<Member>, Pending)>);

/// A coordinator with a call in flight, or one that is paused.
#[derive(Default)]
struct Busy {
    waiting: Vec<Pending>,
    paused_until: Option<Mono>,
}

impl Calls {
    pub(super) fn start(ownership: Ownership, host: &Host) -> Calls {
        let (sender, receiver) = mpsc::channel(CHARGES_MAX);
        host.tasks.critical("chat-rate-calls", run(receiver, ownership, host.clock.clone()));
        Calls(sender)
    }

    /// `None` if the coordinator does not respond, or too many charges are waiting.
    pub(super) async fn ask(&self, coordinator: Arc<Member>, charge: Charge) -> Option<Verdict> {
        let (reply, verdict) = oneshot::channel();
        self.0.try_send((coordinator, (charge, reply))).ok()?;
        verdict.await.ok()
    }
}

async fn run(
    mut receiver: mpsc::Receiver<(Arc<Member>, Pending)>,
    ownership: Ownership,
    clock: Arc<dyn Clock>,
) {
    let mut busy: HashMap<u32, Busy> = HashMap::new();
    let mut calls = FuturesUnordered::new();
    loop {
        tokio::select! {
            received = receiver.recv() => {
                let Some((member, pending)) = received else { return };
                busy.retain(|_, state| state.paused_until.is_none_or(|until| clock.now() < until));
                match busy.get_mut(&member.number()) {
                    Some(state) if state.paused_until.is_some() || state.waiting.len() == CHARGES_MAX => {}
                    Some(state) => state.waiting.push(pending),
                    None => {
                        busy.insert(member.number(), Busy::default());
                        calls.push(call(&ownership, member, vec![pending]));
                    }
                }
            }
            Some((member, has_responded)) = calls.next() => {
                let waiting = busy.remove(&member.number()).unwrap_or_default().waiting;
                if !has_responded {
                    busy.insert(member.number(), Busy { paused_until: Some(clock.now() + PAUSE), ..Busy::default() });
                } else if !waiting.is_empty() {
                    busy.insert(member.number(), Busy::default());
                    calls.push(call(&ownership, member, waiting));
                }
            }
        }
    }
}

/// Also returns whether the coordinator responded.
async fn call(ownership: &Ownership, member: Arc<Member>, batch: Vec<Pending>) -> (Arc<Member>, bool) {
    let (charges, replies): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
    let timeout = TIMEOUT + ROUND_TRIPS * ownership.round_trip_allowance(&member);
    let verdicts = ownership.call_json::<Vec<Verdict>>(&member, PATH, &charges, timeout, BYTES_MAX).await;
    let has_responded = verdicts.is_ok();
    for (reply, verdict) in replies.into_iter().zip(verdicts.unwrap_or_default()) {
        // The request may have been cancelled.
        _ = reply.send(verdict);
    }
    (member, has_responded)
}
