//! A set of page numbers, one bit each: 32 KiB per GiB of database.

/// Pages are numbered from 1.
#[derive(Debug, Default)]
pub(super) struct PageSet(Vec<u64>);

impl PageSet {
    /// The pages from 1 to `last`.
    pub(super) fn up_to(last: u32) -> PageSet {
        let mut set = PageSet(vec![u64::MAX; last as usize / 64 + 1]);
        set.remove(0);
        set.truncate(last);
        set
    }

    pub(super) fn insert(&mut self, page: u32) {
        let word = page as usize / 64;
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= 1 << (page % 64);
    }

    /// Returns whether the page was in the set.
    pub(super) fn remove(&mut self, page: u32) -> bool {
        let Some(word) = self.0.get_mut(page as usize / 64) else { return false };
        let before = *word;
        *word &= !(1 << (page % 64));
        *word != before
    }

    /// Removes the pages after `last`.
    pub(super) fn truncate(&mut self, last: u32) {
        self.0.truncate(last as usize / 64 + 1);
        if let Some(word) = self.0.get_mut(last as usize / 64) {
            *word &= u64::MAX >> (63 - last % 64);
        }
    }

    /// The lowest page. The set must have none below `from`.
    pub(super) fn first(&self, from: u32) -> Option<u32> {
        let mut words = (0..).zip(&self.0).skip(from as usize / 64);
        words.find(|(_, word)| **word != 0).map(|(at, word)| at * 64 + word.trailing_zeros())
    }

    /// Whether the set has no page other than `pages`, which must be distinct.
    pub(super) fn is_within(&self, pages: &[u32]) -> bool {
        let contains =
            |page: u32| self.0.get(page as usize / 64).is_some_and(|word| word & (1 << (page % 64)) != 0);
        pages.iter().filter(|page| contains(**page)).count() as u64 == self.count()
    }

    pub(super) fn count(&self) -> u64 {
        self.0.iter().map(|word| u64::from(word.count_ones())).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_exact_at_word_boundaries() {
        for last in [0, 1, 62, 63, 64, 65, 128] {
            let (mut set, mut pages) = (PageSet::up_to(last), Vec::new());
            while let Some(page) = set.first(pages.last().copied().unwrap_or(0)) {
                assert!(set.remove(page));
                pages.push(page);
            }
            assert_eq!(pages, (1..=last).collect::<Vec<_>>());
        }
    }
}
