//! Decides whether a process may join its service, from the instances that are registered.
//!
//! Two that start together may both see an empty list and register; the store with the oldest registration then stays,
//! so exactly one of them withdraws.

use std::time::Duration;

use seawall_policy::Mono;
use seawall_store::installation::Identity;

use super::generations::{self, STORE_KEY};
use super::wire::Listed;

/// An instance that passes for this long, three times its default TTL, is not left from a crash.
const ALIVE_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Admitted,
    /// The service is vacant, but the original of this restored directory may only be stopped.
    OnProbation,
    OtherStore {
        address: String,
    },
    OtherGeneration {
        address: String,
        identity: Option<Identity>,
    },
}

pub(super) struct Rivals {
    address: String,
    store_id: String,
    identity: Option<Identity>,
    /// An entry that another generation left at this address. The whole service is then changing generation in place.
    predecessor: Option<Listed>,
    /// Since when another generation has been passing, and the verdict on it.
    other_generation: Option<(Mono, Verdict)>,
    /// Set once that generation was alive. Otherwise a copy would take the service when its original restarts.
    final_verdict: Option<Verdict>,
}

impl Rivals {
    pub(super) fn new(address: String, store_id: String, identity: Option<Identity>) -> Rivals {
        Rivals { address, store_id, identity, predecessor: None, other_generation: None, final_verdict: None }
    }

    /// Takes each new list. The previous one was valid until `now`.
    pub(super) fn judge(&mut self, instances: &[Listed], now: Mono) -> Verdict {
        let since = self.end_list(now);
        if let Some(verdict) = &self.final_verdict {
            return verdict.clone();
        }

        let at_own_address = instances.iter().find(|listed| listed.address == self.address);
        if let Some(listed) = at_own_address.filter(|listed| !self.is_same_generation(listed)) {
            self.predecessor = Some(listed.clone());
        }

        let judged = instances.iter().filter_map(|listed| Some((listed, self.verdict_on(listed)?)));
        let Some((oldest, verdict)) = judged.min_by_key(|(listed, _)| (listed.create_index, &listed.id))
        else {
            return Verdict::Admitted;
        };
        if matches!(verdict, Verdict::OtherGeneration { .. }) && !oldest.is_stale {
            self.other_generation = Some((since, verdict.clone()));
        }
        verdict
    }

    /// Ends the time for which the last list is known to be valid. Returns since when another generation had passed.
    pub(super) fn end_list(&mut self, now: Mono) -> Mono {
        let Some((since, verdict)) = self.other_generation.take() else { return now };
        if now.since(since) >= ALIVE_AFTER {
            self.final_verdict = Some(verdict);
        }
        since
    }

    /// `None` if the instance does not count.
    fn verdict_on(&self, listed: &Listed) -> Option<Verdict> {
        // The first release registers no store.
        let is_same_store = *listed.meta.get(STORE_KEY)? == self.store_id;
        if is_same_store && self.is_same_generation(listed) {
            return Some(Verdict::Admitted);
        }
        // Left from a previous run.
        if listed.address == self.address {
            return None;
        }

        let address = listed.address.clone();
        if !is_same_store {
            return Some(Verdict::OtherStore { address });
        }
        let identity = generations::presented(&listed.meta);
        let is_replaced =
            self.predecessor.as_ref().is_some_and(|old| generations::presented(&old.meta) == identity);
        (!is_replaced).then_some(Verdict::OtherGeneration { address, identity })
    }

    /// A store that was never restored needs no identity, so older releases are its peers.
    fn is_same_generation(&self, listed: &Listed) -> bool {
        let restored = |identity: &Identity| identity.is_restored().then(|| identity.generation().id);
        self.identity.as_ref().and_then(restored)
            == generations::presented(&listed.meta).as_ref().and_then(restored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: Option<u64> = None;
    const FIRST: Option<u64> = Some(0);
    const COPY: Option<u64> = Some(1);

    fn identity(generation: Option<u64>) -> Option<Identity> {
        let first = Identity::first(0.into());
        generation.map(|id| if id == 0 { first } else { first.branch_as(id.into(), "") })
    }

    fn rivals(generation: Option<u64>) -> Rivals {
        Rivals::new("own".to_owned(), "ours".to_owned(), identity(generation))
    }

    /// Address, store and generation of each instance, oldest first.
    fn list(instances: &[(&str, &str, Option<u64>)]) -> Vec<Listed> {
        let mut all = Vec::new();
        for (create_index, &(address, store, generation)) in (0..).zip(instances) {
            let mut listed = Listed { address: address.to_owned(), create_index, ..Listed::default() };
            if !store.is_empty() {
                listed.meta = generations::meta(store, identity(generation).as_ref());
            }
            all.push(listed);
        }
        all
    }

    #[test]
    fn store_with_the_oldest_registration_stays() {
        for (case, own, instances, is_admitted) in [
            ("alone", FIRST, &[][..], true),
            ("same store", FIRST, &[("b", "ours", FIRST)], true),
            ("other store", FIRST, &[("b", "theirs", FIRST)], false),
            ("first release", FIRST, &[("b", "", RELEASED)], true),
            ("rolling upgrade", FIRST, &[("b", "ours", RELEASED)], true),
            ("own previous run", FIRST, &[("own", "theirs", FIRST)], true),
            ("registered first", FIRST, &[("own", "ours", FIRST), ("b", "theirs", FIRST)], true),
            ("registered second", FIRST, &[("b", "theirs", FIRST), ("own", "ours", FIRST)], false),
            ("copy beside its original", COPY, &[("b", "ours", FIRST)], false),
            ("copy beside a released original", COPY, &[("b", "ours", RELEASED)], false),
            ("original beside its successor", FIRST, &[("b", "ours", COPY)], false),
            ("restored together", COPY, &[("b", "ours", COPY)], true),
            ("restored in place", COPY, &[("b", "ours", FIRST), ("own", "ours", FIRST)], true),
        ] {
            let verdict = rivals(own).judge(&list(instances), Mono(0));
            assert_eq!(verdict == Verdict::Admitted, is_admitted, "{case}");
        }
    }

    #[test]
    fn copy_replaces_a_dead_original_but_not_one_that_restarts() {
        for (listed_for, is_stale, is_admitted) in [(10, false, true), (60, false, false), (900, true, true)]
        {
            let mut original = list(&[("b", "ours", FIRST)]);
            original[0].is_stale = is_stale;
            let mut copy = rivals(COPY);
            assert_ne!(copy.judge(&original, Mono(0)), Verdict::Admitted);

            let verdict = copy.judge(&[], Mono(0) + Duration::from_secs(listed_for));
            assert_eq!(verdict == Verdict::Admitted, is_admitted, "after {listed_for} s");
        }
    }
}
