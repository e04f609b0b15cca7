//! Counts distinct visitors with HyperLogLog (Flajolet et al., 2007).
//!
//! There are 2,048 registers, so the standard error is 2.3 %. Only those in use are kept: two bytes for a link with
//! one visitor, and 4 KiB at most.

const REGISTER_BITS: u32 = 11;
const RANK_BITS: u32 = 5;
const RANK_MAX: u16 = (1 << RANK_BITS) - 1;

/// All that is kept of a visitor's hash: a register, and below it the position of the first one bit in the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Observation(pub(super) u16);

impl Observation {
    pub(super) fn of(hash: u64) -> Observation {
        let rank = ((hash << REGISTER_BITS).leading_zeros() as u16 + 1).min(RANK_MAX);
        Observation(((hash >> (64 - REGISTER_BITS)) as u16) << RANK_BITS | rank)
    }
}

/// The highest observation of each register, in order.
#[derive(Debug, Default)]
pub(super) struct Sketch(Vec<u16>);

impl Sketch {
    pub(super) fn decode(bytes: &[u8]) -> Sketch {
        Sketch(bytes.as_chunks().0.iter().copied().map(u16::from_le_bytes).collect())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(|entry| entry.to_le_bytes()).collect()
    }

    pub(super) fn insert(&mut self, Observation(new): Observation) {
        match self.0.binary_search_by_key(&(new >> RANK_BITS), |entry| entry >> RANK_BITS) {
            Ok(at) => self.0[at] = self.0[at].max(new),
            Err(at) => self.0.insert(at, new),
        }
    }

    pub(super) fn estimate(&self) -> u64 {
        let registers = f64::from(1_u32 << REGISTER_BITS);
        let empty = registers - self.0.len() as f64;
        let sum =
            empty + self.0.iter().map(|entry| 1.0 / f64::from(1_u32 << (entry & RANK_MAX))).sum::<f64>();
        let raw = 0.7213 / (1.0 + 1.079 / registers) * registers * registers / sum;
        // The paper's correction for small counts, which is linear counting.
        let estimate =
            if raw <= 2.5 * registers && empty > 0.0 { registers * (registers / empty).ln() } else { raw };
        estimate.round() as u64
    }
}

#[cfg(test)]
mod tests {
    use seawall_policy::Rng;

    use super::*;

    #[test]
    fn estimate_is_exact_for_a_few_and_within_three_standard_errors_for_many() {
        let (mut sketch, mut rng) = (Sketch::default(), Rng::new(1));
        assert_eq!(sketch.estimate(), 0);
        for count in 1..=200_000_u64 {
            let observation = Observation::of(rng.next_u64());
            sketch.insert(observation);
            sketch.insert(observation);
            if count <= 10 || count.is_power_of_two() {
                let estimate = Sketch::decode(&sketch.encode()).estimate();
                assert!(estimate.abs_diff(count) <= count * 7 / 100, "{estimate} for {count}");
            }
        }
        assert_eq!(sketch.encode().len(), 4096);
    }
}
