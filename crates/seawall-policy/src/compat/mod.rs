//! Deprecated methods of released types. Other deprecated names stay in the module whose path they need.

mod presets;

use std::hash::Hash;
use std::time::Duration;

use crate::adaptive::Adaptive;
use crate::degradation::LevelStatus;
use crate::file::Call;
use crate::hottest::Hottest;
use crate::inflight::{BorrowedPermit, Full, Limit, OwnedPermit};
use crate::rate::{Keyed, Quota};
use crate::replay::Replay;
use crate::{Mono, degradation, rate};

#[doc(hidden)]
impl Adaptive {
    #[deprecated = "use `try_acquire`"]
    pub fn enter(&self) -> Result<BorrowedPermit<'_>, Full> {
        self.try_acquire()
    }

    #[deprecated = "use `try_acquire_owned`"]
    pub fn admit(&self) -> Result<OwnedPermit, Full> {
        self.try_acquire_owned()
    }
}

#[doc(hidden)]
impl degradation::Core {
    #[deprecated = "use `restart_grace`"]
    pub fn disturbed(&mut self, now: Mono) {
        self.restart_grace(now)
    }

    #[deprecated = "use `statuses`"]
    pub fn standings(&self) -> impl Iterator<Item = LevelStatus<'_>> {
        self.statuses()
    }
}

#[doc(hidden)]
impl Call {
    #[deprecated = "use `attempt_timeout`"]
    pub fn try_timeout(&self) -> Duration {
        self.attempt_timeout()
    }
}

#[doc(hidden)]
impl<K: Hash + Eq + Clone> Hottest<K> {
    #[deprecated = "use `record`"]
    pub fn note(&mut self, key: &K) {
        self.record(key)
    }
}

#[doc(hidden)]
impl Limit {
    #[deprecated = "use `try_acquire`"]
    pub fn enter(&self) -> Result<BorrowedPermit<'_>, Full> {
        self.try_acquire()
    }

    #[deprecated = "use `try_acquire_owned`"]
    pub fn admit(&self) -> Result<OwnedPermit, Full> {
        self.try_acquire_owned()
    }
}

#[doc(hidden)]
impl Keyed {
    #[deprecated = "use `quota`"]
    pub fn left(&self, key_hash: u64, now: Mono) -> Quota {
        self.quota(key_hash, now)
    }

    #[deprecated = "use `evictions`"]
    pub fn forgotten(&self) -> u64 {
        self.evictions()
    }
}

#[doc(hidden)]
impl rate::Policy {
    #[deprecated = "use `refill_time`"]
    pub fn burst_lasts(&self) -> Duration {
        self.refill_time()
    }
}

#[doc(hidden)]
impl Replay {
    #[deprecated = "use `degradation`"]
    pub fn ladder(policy: degradation::Policy, capacity: Option<u32>) -> Replay {
        Self::degradation(policy, capacity)
    }
}
