//! A list that grows in blocks of one size.
//!
//! All busy series grow in step. With one allocation each, they would pass through the allocator's size classes
//! together, and leave partly used pages behind in each. A freed block fits any series.

use std::ops::Index;

/// Items in a full block. A power of two, so that the allocator does not round its size up.
const BLOCK_LEN: usize = 32;

pub(super) struct Blocks<T> {
    /// Full blocks, then at most one that is partly filled, then empty ones. The first starts small.
    blocks: Vec<Vec<T>>,
    len: usize,
}

impl<T> Blocks<T> {
    pub(super) fn new() -> Blocks<T> {
        Blocks { blocks: vec![Vec::with_capacity(1)], len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn push(&mut self, item: T) {
        let number = self.len / BLOCK_LEN;
        if number == self.blocks.len() {
            self.blocks.push(Vec::with_capacity(BLOCK_LEN));
        }
        self.blocks[number].push(item);
        self.len += 1;
    }

    pub(super) fn last(&self) -> Option<&T> {
        Some(&self[self.len.checked_sub(1)?])
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &T> {
        (0..self.len).map(|index| &self[index])
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.blocks.iter_mut().flatten()
    }

    /// Like [`slice::partition_point`].
    pub(super) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let number = self.blocks.partition_point(|block| block.last().is_some_and(&is_before));
        let within = self.blocks.get(number).map_or(0, |block| block.partition_point(&is_before));
        self.len.min(number * BLOCK_LEN + within)
    }

    /// Removes all items, and keeps the blocks.
    pub(super) fn take_all(&mut self) -> Vec<T> {
        let mut items = Vec::with_capacity(std::mem::take(&mut self.len));
        self.blocks.iter_mut().for_each(|block| items.append(block));
        items
    }

    /// Frees the empty blocks. A list that has filled a block keeps one, since it is likely to need it again.
    pub(super) fn shrink(&mut self) {
        let spare = usize::from(self.len >= BLOCK_LEN);
        self.blocks.truncate(self.len.div_ceil(BLOCK_LEN) + spare);
        self.blocks.shrink_to(2 * self.blocks.len().next_power_of_two());
    }

    /// The memory that the list has allocated.
    pub(super) fn bytes(&self) -> usize {
        let items: usize = self.blocks.iter().map(Vec::capacity).sum();
        items * size_of::<T>() + self.blocks.capacity() * size_of::<Vec<T>>()
    }
}

impl<T> Index<usize> for Blocks<T> {
    type Output = T;

    fn index(&self, index: usize) -> &T {
        &self.blocks[index / BLOCK_LEN][index % BLOCK_LEN]
    }
}

impl<T> From<Vec<T>> for Blocks<T> {
    fn from(items: Vec<T>) -> Blocks<T> {
        let mut blocks = Blocks::new();
        for item in items {
            blocks.push(item);
        }
        blocks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTHS: [usize; 9] = [0, 1, 2, 31, 32, 33, 64, 65, 200];

    #[test]
    fn refilled_list_reads_like_a_vector() {
        for (before, len) in LENGTHS.into_iter().flat_map(|before| LENGTHS.map(|len| (before, len))) {
            let mut list = Blocks::from(Vec::from_iter(0..before));
            assert_eq!(list.take_all(), Vec::from_iter(0..before));
            (1..=len).for_each(|item| list.push(item));
            list.iter_mut().for_each(|item| *item -= 1);

            for _ in ["with spare blocks", "shrunk"] {
                assert!(list.iter().copied().eq(0..len));
                assert_eq!(list.last().copied(), len.checked_sub(1));
                for bound in 0..len + 2 {
                    assert_eq!(list.partition_point(|item| *item < bound), bound.min(len));
                }
                list.shrink();
            }
            list.push(len);
            assert_eq!(list.take_all(), Vec::from_iter(0..=len));
        }
    }

    #[test]
    fn no_block_outgrows_the_size_and_shrinking_frees_all_but_one_spare() {
        let capacities = |list: &Blocks<u128>| Vec::from_iter(list.blocks.iter().map(Vec::capacity));
        assert_eq!(capacities(&Blocks::from(vec![0])), [1]);

        let mut list = Blocks::from(vec![0; 1_000]);
        assert_eq!(capacities(&list), [BLOCK_LEN; 32]);
        for (len, blocks) in [(40, 3), (5, 1)] {
            list.take_all();
            (0..len).for_each(|item| list.push(item));
            list.shrink();
            assert_eq!(capacities(&list), vec![BLOCK_LEN; blocks]);
            assert!((blocks * 512..blocks * 600).contains(&list.bytes()), "{}", list.bytes());
        }
    }
}
