//! Limits the requests and connections at each backend of a pool, and queues the rest.
//!
//! The queue belongs to the pool, and a waiter's backend is chosen only when a slot is free, so nothing is stuck behind
//! one slow request. A released slot passes directly to the first waiter that can use it; new arrivals cannot overtake.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::task::Waker;

use parking_lot::Mutex;

use crate::pick::{Capacity, Choice};
use crate::pool::Member;

/// A member's `address_hash`, which outlasts its index.
type BackendId = u64;

/// The slots and waiters of one pool. It survives table rebuilds.
#[derive(Default)]
pub(crate) struct Queue(Mutex<State>);

#[derive(Default)]
struct State {
    /// The slots in use, including those granted to waiters.
    taken: HashMap<BackendId, u32>,
    waiters: BTreeMap<Position, Waiter>,
    arrivals: u64,
}

/// Retries sort first, because they have had their turn.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Position {
    Retry(u64),
    First(u64),
}

struct Waiter {
    /// The full backends that it could use, with their limits.
    wanted: Vec<(BackendId, u32)>,
    granted: Option<BackendId>,
    waker: Waker,
}

fn limit(member: &Member) -> u32 {
    member.in_flight_max.map_or(u32::MAX, NonZeroU32::get)
}

impl State {
    fn taken(&self, backend: BackendId) -> u32 {
        self.taken.get(&backend).copied().unwrap_or(0)
    }

    fn has_room(&self, member: &Member) -> bool {
        self.taken(member.address_hash) < limit(member)
    }

    fn take(&mut self, backend: BackendId) {
        *self.taken.entry(backend).or_default() += 1;
    }

    fn put_back(&mut self, backend: BackendId) {
        match self.taken(backend) {
            0 | 1 => self.taken.remove(&backend),
            taken => self.taken.insert(backend, taken - 1),
        };
    }

    /// Grants a free slot of `backend` to the first waiter that wants it.
    fn offer(&mut self, backend: BackendId) {
        let taken = self.taken(backend);
        let fits = |(wanted, limit): &(BackendId, u32)| *wanted == backend && taken < *limit;
        let first = self.waiters.values_mut().find(|waiter| waiter.wanted.iter().any(fits));
        let Some(waiter) = first else { return };

        waiter.wanted.clear();
        waiter.granted = Some(backend);
        waiter.waker.wake_by_ref();
        self.take(backend);
    }

    fn release(&mut self, backend: BackendId) {
        self.put_back(backend);
        self.offer(backend);
    }
}

impl Queue {
    pub(crate) fn waiting(&self) -> usize {
        self.0.lock().waiters.len()
    }

    pub(crate) fn has_room(&self, member: &Member) -> bool {
        self.0.lock().has_room(member)
    }

    pub(crate) fn try_acquire(self: &Arc<Self>, member: &Member) -> Option<Slot> {
        let mut state = self.0.lock();
        state.has_room(member).then(|| self.slot(&mut state, member))
    }

    /// Its holder is in the queue from the first [`Ticket::acquire`] that fails.
    pub(crate) fn ticket(self: &Arc<Self>, is_retry: bool) -> Ticket {
        let mut state = self.0.lock();
        state.arrivals += 1;
        let position =
            if is_retry { Position::Retry(state.arrivals) } else { Position::First(state.arrivals) };
        Ticket { queue: self.clone(), position }
    }

    fn slot(self: &Arc<Self>, state: &mut State, member: &Member) -> Slot {
        state.take(member.address_hash);
        Slot { queue: self.clone(), backend: member.address_hash }
    }
}

/// Permission for one request or connection at a backend.
pub(crate) struct Slot {
    queue: Arc<Queue>,
    backend: BackendId,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.queue.0.lock().release(self.backend);
    }
}

/// A position in the queue.
pub(crate) struct Ticket {
    queue: Arc<Queue>,
    position: Position,
}

impl Ticket {
    /// Takes a slot at the member that `pick` chooses. Otherwise `waker` is woken when one that it found full has a slot.
    pub(crate) fn acquire(
        &self,
        members: &[Member],
        waker: &Waker,
        pick: impl FnOnce(&FreeSlots<'_>) -> Option<Choice>,
    ) -> Option<(Choice, Slot)> {
        let mut state = self.queue.0.lock();
        // A granted backend is picked like any other, since it may have failed meanwhile.
        let granted = state.waiters.remove(&self.position).and_then(|waiter| waiter.granted);
        if let Some(backend) = granted {
            state.put_back(backend);
        }

        let free = FreeSlots { state: &state, full: RefCell::default() };
        let choice = pick(&free);
        let wanted = free.full.into_inner();
        let slot = choice.as_ref().map(|choice| self.queue.slot(&mut state, &members[choice.index]));
        if slot.is_none() {
            state.waiters.insert(self.position, Waiter { wanted, granted: None, waker: waker.clone() });
        }

        if let Some(backend) = granted
            && slot.as_ref().is_none_or(|slot| slot.backend != backend)
        {
            state.offer(backend);
        }
        choice.zip(slot)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.queue.0.lock();
        if let Some(backend) = state.waiters.remove(&self.position).and_then(|waiter| waiter.granted) {
            state.release(backend);
        }
    }
}

/// Tells a pick which members have a free slot, and notes those that have none.
pub(crate) struct FreeSlots<'a> {
    state: &'a State,
    full: RefCell<Vec<(BackendId, u32)>>,
}

impl Capacity for FreeSlots<'_> {
    fn has_room(&self, member: &Member) -> bool {
        let has_room = self.state.has_room(member);
        if !has_room {
            self.full.borrow_mut().push((member.address_hash, limit(member)));
        }
        has_room
    }

    fn has_refused(&self) -> bool {
        !self.full.borrow().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use seawall_policy::Rng;

    use super::*;
    use crate::fixture::{NOW, table};
    use crate::pick::{Affinity, AttemptKind, pick_within};
    use crate::pool::Pool;

    /// Two full backends with their slots, and an idle backup.
    fn full_pool() -> (Arc<Pool>, Arc<Queue>, [Slot; 2]) {
        let text = "[pool.p]\nbackend_in_flight_max = 1\n\
                    backends = ['127.0.0.1:1', '127.0.0.1:2', { address = '127.0.0.1:3', backup = true }]";
        let pool = table(text).pools.pop().unwrap();
        let queue = pool.queue.clone().unwrap();
        let slots = [0, 1].map(|index| queue.try_acquire(&pool.members[index]).unwrap());
        (pool, queue, slots)
    }

    /// The member that the ticket gets. Its slot is released at once.
    fn serve(ticket: &Ticket, pool: &Pool, sticky: Option<usize>) -> Option<usize> {
        let affinity = Affinity { sticky, ..Affinity::default() };
        let acquired = ticket.acquire(&pool.members, Waker::noop(), |free| {
            pick_within(pool, affinity, &[], AttemptKind::First, free, &mut Rng::new(1), NOW)
        });
        acquired.map(|(choice, _)| choice.index)
    }

    #[test]
    fn slot_goes_to_retries_and_then_in_order_of_arrival() {
        let (pool, queue, [_busy, slot]) = full_pool();
        let [gone, early, late, retry] = [false, false, false, true].map(|is_retry| queue.ticket(is_retry));
        for ticket in [&gone, &early, &late, &retry] {
            assert_eq!(serve(ticket, &pool, None), None);
        }

        drop(slot);
        assert!(queue.try_acquire(&pool.members[1]).is_none());
        assert_eq!(serve(&retry, &pool, None), Some(1));
        drop(gone);
        assert_eq!(serve(&late, &pool, None), None);
        assert_eq!(serve(&early, &pool, None), Some(1));
        assert_eq!(serve(&late, &pool, None), Some(1));
        assert!(queue.waiting() == 0 && queue.has_room(&pool.members[1]));
    }

    #[test]
    fn sticky_waiter_blocks_no_other_and_leaves_a_drained_backend() {
        let (pool, queue, [first, second]) = full_pool();
        let [sticky, other] = [(); 2].map(|()| queue.ticket(false));
        assert_eq!(serve(&sticky, &pool, Some(0)), None);
        assert_eq!(serve(&other, &pool, None), None);

        drop(second);
        assert_eq!(serve(&other, &pool, None), Some(1));
        assert_eq!(serve(&sticky, &pool, Some(0)), None);

        drop(first);
        pool.members[0].backend.set_drained(true);
        assert_eq!(serve(&sticky, &pool, Some(0)), Some(1));
        assert!(queue.0.lock().taken.is_empty());
    }
}
