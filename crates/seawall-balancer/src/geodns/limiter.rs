//! Response rate limiting, which keeps forged queries from turning this server on a victim.
//!
//! As in BIND and Knot, the limit counts equal responses to one network. Some of the excess "slips" through as an
//! empty, truncated response. That amplifies nothing, and sends a real resolver in that network to TCP.

use std::net::IpAddr;

use seawall_policy::placement::hash;
use seawall_policy::rate::{self, Keyed, Per, Rate};
use seawall_policy::{Mono, Rng};

use super::config::RateLimit;

/// 4 MiB.
const KEYS: u32 = 1 << 18;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Send,
    Slip,
    Drop,
}

pub(super) struct Limiter {
    pub config: RateLimit,
    table: Option<Keyed>,
}

impl Limiter {
    pub(super) fn new(config: &RateLimit, seed: u64) -> Limiter {
        let table = (config.responses_per_second > 0).then(|| {
            let burst = config.responses_per_second;
            Keyed::new(&rate::Policy { rate: Rate::new(burst, Per::Second), burst, keys_max: KEYS }, seed)
        });
        Limiter { config: config.clone(), table }
    }

    /// `response` is the same for responses that count as equal.
    pub(super) fn check(&self, client: IpAddr, response: u64, now: Mono, rng: &mut Rng) -> Verdict {
        let Some(table) = &self.table else { return Verdict::Send };
        // A /24 or a /56.
        let network = match client {
            IpAddr::V4(v4) => u64::from(v4.to_bits() >> 8) | 1 << 63,
            IpAddr::V6(v6) => (v6.to_bits() >> 72) as u64,
        };
        let key = hash::of(&(u128::from(network) << 64 | u128::from(response)).to_le_bytes());
        if self.config.exempt.iter().any(|exempt| exempt.contains(client)) || table.check(key, now).is_ok() {
            return Verdict::Send;
        }
        // At random, so that no rhythm of forged queries can take every slip.
        let slips = self.config.slip > 0 && rng.below(self.config.slip.into()) == 0;
        if slips { Verdict::Slip } else { Verdict::Drop }
    }
}
