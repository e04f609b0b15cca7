//! Divides a pool's connections among the reads and the writes of each shard set.
//!
//! One connection is kept free for each class that has none, so slow reads or blocked writes of one system
//! never delay another system's lease renewal. The rest go to the waiting class that holds the fewest.

use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    Read,
    Write,
}

/// A shard set and what it does with a connection.
pub(super) type Class = (&'static str, Access);

/// Permits for connections. `W` identifies a waiter; each thread waits at most once, which bounds the queue.
pub(super) struct Budget<W> {
    free: usize,
    held: BTreeMap<Class, usize>,
    waiters: VecDeque<(Class, W)>,
}

impl<W> Budget<W> {
    pub(super) fn new(size: usize) -> Budget<W> {
        Budget { free: size, held: BTreeMap::new(), waiters: VecDeque::new() }
    }

    /// Starts keeping connections free for this set.
    pub(super) fn add_set(&mut self, set: &'static str) {
        for access in [Access::Read, Access::Write] {
            self.held.entry((set, access)).or_default();
        }
    }

    /// Takes a permit if the class may have one now. No waiter may, or it would have been granted one.
    pub(super) fn try_take(&mut self, class: Class) -> bool {
        let is_allowed = self.allows(class);
        if is_allowed {
            self.free -= 1;
            *self.held.entry(class).or_default() += 1;
        }
        is_allowed
    }

    pub(super) fn free(&self) -> usize {
        self.free
    }

    pub(super) fn enqueue(&mut self, class: Class, waiter: W) {
        self.waiters.push_back((class, waiter));
    }

    /// Whether the waiter is still queued. If not, it has been granted a permit.
    pub(super) fn is_waiting(&self, is_it: impl Fn(&W) -> bool) -> bool {
        self.waiters.iter().any(|(_, waiter)| is_it(waiter))
    }

    pub(super) fn cancel(&mut self, is_it: impl Fn(&W) -> bool) {
        self.waiters.retain(|(_, waiter)| !is_it(waiter));
    }

    /// Returns a permit, and calls `wake` for each waiter that is granted one.
    pub(super) fn give_back(&mut self, class: Class, mut wake: impl FnMut(W)) {
        self.free += 1;
        self.held.entry(class).and_modify(|held| *held -= 1);
        while let Some((class, waiter)) = self.next_waiter().and_then(|at| self.waiters.remove(at)) {
            self.try_take(class);
            wake(waiter);
        }
    }

    /// The oldest waiter of the class that holds the fewest permits, among those that may take one.
    fn next_waiter(&self) -> Option<usize> {
        let allowed = self.waiters.iter().enumerate().filter(|(_, (class, _))| self.allows(*class));
        allowed.min_by_key(|(_, (class, _))| self.held_by(*class)).map(|(at, _)| at)
    }

    fn allows(&self, class: Class) -> bool {
        let kept_free = if self.held_by(class) > 0 {
            self.held.values().filter(|held| **held == 0).count()
        } else {
            // A budget too small for every class still keeps its last connection from reads.
            let is_writing =
                self.held.iter().any(|((_, access), held)| *access == Access::Write && *held > 0);
            usize::from(class.1 == Access::Read && !is_writing)
        };
        self.free > kept_free
    }

    fn held_by(&self, class: Class) -> usize {
        self.held.get(&class).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::Access::{Read, Write};
    use super::*;

    fn budget(size: usize, sets: &[&'static str]) -> Budget<u32> {
        let mut budget = Budget::new(size);
        sets.iter().for_each(|set| budget.add_set(set));
        budget
    }

    fn take_all(budget: &mut Budget<u32>, class: Class) -> usize {
        std::iter::repeat_with(|| budget.try_take(class)).take_while(|is_taken| *is_taken).count()
    }

    #[test]
    fn busy_class_leaves_one_connection_for_each_other() {
        let mut budget = budget(10, &["links", "chat"]);
        assert_eq!(take_all(&mut budget, ("links", Read)), 7);
        for class in [("links", Write), ("chat", Read), ("chat", Write)] {
            assert_eq!(take_all(&mut budget, class), 1, "{class:?}");
        }
    }

    #[test]
    fn reads_never_take_the_last_connection_of_a_small_budget() {
        let mut budget = budget(2, &["links", "chat"]);
        assert_eq!(take_all(&mut budget, ("links", Read)), 1);
        assert_eq!(take_all(&mut budget, ("chat", Read)), 0);
        assert_eq!(take_all(&mut budget, ("chat", Write)), 1);
    }

    #[test]
    fn freed_connection_goes_to_the_class_that_holds_the_fewest() {
        let mut budget = budget(4, &["links"]);
        assert_eq!((take_all(&mut budget, ("links", Read)), take_all(&mut budget, ("links", Write))), (3, 1));
        for (waiter, access) in [(1, Read), (2, Write), (3, Write), (4, Read)] {
            budget.enqueue(("links", access), waiter);
        }
        budget.cancel(|waiter| *waiter == 1);
        let mut woken = Vec::new();
        budget.give_back(("links", Read), |waiter| woken.push(waiter));
        budget.give_back(("links", Read), |waiter| woken.push(waiter));
        assert_eq!(woken, [2, 4]);
        assert!(budget.is_waiting(|waiter| *waiter == 3));
    }
}
