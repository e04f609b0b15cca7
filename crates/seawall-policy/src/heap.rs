//! Min-heap entries for values that have no order of their own.

use std::cmp::Ordering;

/// Compares by `at` and `serial` only, reversed so that a `BinaryHeap` pops the earliest first.
#[derive(Debug)]
pub(crate) struct Entry<T, V> {
    pub(crate) at: T,
    /// Insertion order. Breaks ties, so that results are deterministic.
    pub(crate) serial: u64,
    pub(crate) value: V,
}

impl<T: Ord, V> Ord for Entry<T, V> {
    fn cmp(&self, other: &Self) -> Ordering {
        (&other.at, other.serial).cmp(&(&self.at, self.serial))
    }
}

impl<T: Ord, V> PartialOrd for Entry<T, V> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: Ord, V> PartialEq for Entry<T, V> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<T: Ord, V> Eq for Entry<T, V> {}
