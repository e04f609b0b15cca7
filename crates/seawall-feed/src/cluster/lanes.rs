//! Combines the messages for one member into few calls. Each member has one call in flight, and the messages that arrive
//! meanwhile form the next, so batches grow with the load and an idle process adds no delay.
//!
//! After a failed call, messages for that member fail at once until an empty call succeeds. A silent member therefore
//! delays its senders once, and not once per message.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use seawall_cluster::ownership::{Member, Ownership};
use seawall_net::tasks::Tasks;
use tokio::sync::oneshot;

/// The callee responds from memory. Far below the lease's TTL, so that the others' messages stay on time.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Messages per call.
const BATCH_MAX: usize = 64;
/// Messages that wait for one member.
const QUEUE_MAX: usize = 4_096;
/// The size of a message or a reply.
pub(crate) const MESSAGE_MAX: usize = 256 << 10;
/// The size of a call and of its response.
pub(crate) const BODY_MAX: usize = BATCH_MAX * (MESSAGE_MAX + size_of::<u32>());

/// The calls to one path of all members.
pub(crate) struct Lanes {
    path: &'static str,
    ownership: Ownership,
    tasks: Tasks,
    /// By member number.
    lanes: Mutex<HashMap<u32, Lane>>,
}

#[derive(Default)]
struct Lane {
    queue: VecDeque<(Vec<u8>, oneshot::Sender<Bytes>)>,
    is_running: bool,
    is_failing: bool,
}

impl Lanes {
    pub(crate) fn new(path: &'static str, ownership: Ownership, tasks: Tasks) -> Arc<Lanes> {
        Arc::new(Lanes { path, ownership, tasks, lanes: Mutex::default() })
    }

    /// Queues a message. The channel closes without a reply if the call fails.
    pub(crate) fn send(self: &Arc<Lanes>, to: &Arc<Member>, message: Vec<u8>) -> oneshot::Receiver<Bytes> {
        let (reply, replied) = oneshot::channel();
        let mut lanes = self.lanes.lock();
        let lane = lanes.entry(to.number()).or_default();
        if !lane.is_failing && lane.queue.len() < QUEUE_MAX {
            lane.queue.push_back((message, reply));
        }
        let is_running = std::mem::replace(&mut lane.is_running, true);
        drop(lanes);
        if !is_running {
            self.tasks.connection("feed-peer-calls", self.clone().run(to.clone()));
        }
        replied
    }

    async fn run(self: Arc<Lanes>, to: Arc<Member>) {
        loop {
            let (mut body, mut senders) = (Vec::new(), Vec::new());
            if let Some(lane) = self.lanes.lock().get_mut(&to.number()) {
                for (message, sender) in lane.queue.drain(..lane.queue.len().min(BATCH_MAX)) {
                    put_frame(&mut body, &[&message]);
                    senders.push(sender);
                }
            }
            let response = self.ownership.call(&to, self.path, body.into(), CALL_TIMEOUT, BODY_MAX).await;
            let is_failing = response.is_err();
            for (sender, reply) in senders.into_iter().zip(frames(response.unwrap_or_default())) {
                drop(sender.send(reply));
            }
            if !self.end_call(&to, is_failing) {
                return;
            }
        }
    }

    /// Returns whether more messages wait.
    fn end_call(&self, to: &Member, is_failing: bool) -> bool {
        let mut lanes = self.lanes.lock();
        if is_failing {
            lanes.insert(to.number(), Lane { is_failing, ..Lane::default() });
            let view = self.ownership.view();
            lanes.retain(|number, lane| {
                lane.is_running || view.members().iter().any(|m| m.number() == *number)
            });
            return false;
        }
        let has_more = lanes.get(&to.number()).is_some_and(|lane| !lane.queue.is_empty());
        if !has_more {
            lanes.remove(&to.number());
        }
        has_more
    }
}

/// Appends one message, made of `parts`, after its length.
pub(crate) fn put_frame(body: &mut Vec<u8>, parts: &[&[u8]]) {
    body.put_u32(parts.iter().map(|part| part.len() as u32).sum());
    parts.iter().for_each(|part| body.extend_from_slice(part));
}

/// The messages of a call or a response, up to the first that is truncated.
pub(crate) fn frames(mut body: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let len = body.try_get_u32().ok()? as usize;
        (len <= body.len()).then(|| body.split_to(len))
    })
}
