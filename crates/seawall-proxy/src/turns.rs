//! Lets expensive work run a little at a time, so that a backlog of it does not delay a worker's open connections.

use std::task::{Context, Poll};

use tokio::sync::Semaphore;
use tokio::task::coop;

/// TLS handshakes that a worker starts before it serves its open connections again.
pub(crate) const HANDSHAKES_PER_TURN: usize = 4;
/// The same for upgraded connections that it closes. Each costs two sockets and their TLS alerts.
pub(crate) const CLOSES_PER_TURN: usize = 8;

/// A worker's queue for one kind of work. It holds each connection once, so the limit on connections bounds it.
pub(crate) struct Turns(Semaphore);

impl Turns {
    pub(crate) fn new(per_turn: usize) -> Turns {
        Turns(Semaphore::new(per_turn))
    }

    /// Returns in order of arrival, for at most `per_turn` callers in each turn of the event loop.
    pub(crate) async fn wait(&self) {
        let _permit = self.0.acquire().await;
        tokio::task::yield_now().await;
    }
}

/// Counts work as this many I/O operations, of which tokio allows a task 128 before it must yield.
pub(crate) fn spend_budget(cx: &mut Context<'_>, operations: usize) {
    for _ in 0..operations {
        let Poll::Ready(unit) = coop::poll_proceed(cx) else { return };
        unit.made_progress();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use tokio::task::{LocalSet, spawn_local, yield_now};

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_between_the_handshakes_of_a_backlog() {
        let (turns, started) = (Rc::new(Turns::new(HANDSHAKES_PER_TURN)), Rc::new(Cell::new(0)));
        let observe = async {
            for (turns, started) in std::iter::repeat_n((turns, started.clone()), 100) {
                spawn_local(async move {
                    turns.wait().await;
                    started.set(started.get() + 1);
                });
            }
            while started.get() < 100 {
                let before = started.get();
                yield_now().await;
                assert!(started.get() - before <= HANDSHAKES_PER_TURN, "{before} to {}", started.get());
            }
        };
        LocalSet::new().run_until(observe).await;
    }
}
