//! Power of two choices (P2C): picks two backends at random and uses the less busy one.
//!
//! With n calls on n random backends, the busiest gets about ln n / ln ln n; with two choices it gets ln ln n
//! (Mitzenmacher 1996). For 1,000 that is 5 or 6 against 3. Comparing all backends is worse in practice:
//! clients that see the same slightly stale loads all pick the same one.

use crate::Rng;

/// Returns the less busy of two random indices below `n`, or `None` if `n` is 0. `load` is called at most
/// twice and may return any comparable value, such as the number of calls in flight.
#[inline]
pub fn choose<L: PartialOrd>(rng: &mut Rng, n: usize, load: impl Fn(usize) -> L) -> Option<usize> {
    if n < 2 {
        return (n == 1).then_some(0);
    }
    let first = rng.below(n as u64) as usize;
    // Pick among the other n - 1 indices.
    let second = match rng.below(n as u64 - 1) as usize {
        i if i >= first => i + 1,
        i => i,
    };
    Some(if load(second) < load(first) { second } else { first })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The load of the busiest of 1,000 backends after 1,000 calls.
    fn busiest(seed: u64, choose: impl Fn(&mut Rng, &[u32]) -> usize) -> u32 {
        let (mut rng, mut loads) = (Rng::new(seed), vec![0u32; 1_000]);
        for _ in 0..1_000 {
            let backend = choose(&mut rng, &loads);
            loads[backend] += 1;
        }
        loads.into_iter().max().unwrap()
    }

    #[test]
    fn two_choices_beat_one_random_choice() {
        for seed in 0..20 {
            let two = busiest(seed, |rng, loads| choose(rng, loads.len(), |i| loads[i]).unwrap());
            let one = busiest(seed, |rng, loads| rng.below(loads.len() as u64) as usize);
            assert!(two <= 4 && one > two, "seed {seed}: {two} against {one}");
        }
    }

    #[test]
    fn less_busy_of_two_is_always_chosen() {
        let mut rng = Rng::new(1);
        assert!((0..100).all(|_| choose(&mut rng, 2, |i| [9, 3][i]) == Some(1)));
    }

    #[test]
    fn equal_loads_are_chosen_uniformly() {
        let (mut rng, mut counts) = (Rng::new(3), [0u32; 3]);
        (0..30_000).for_each(|_| counts[choose(&mut rng, 3, |_| 0).unwrap()] += 1);
        assert!(counts.iter().all(|n| (9_500..10_500).contains(n)), "{counts:?}");
    }

    #[test]
    fn handles_zero_and_one_backend() {
        let mut rng = Rng::new(1);
        assert_eq!(choose(&mut rng, 0, |_| 0), None);
        assert_eq!(choose(&mut rng, 1, |_| 0), Some(0));
    }
}
