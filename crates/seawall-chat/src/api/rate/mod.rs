//! REST rate limits per token: one global limit, and one per bucket and channel or guild.
//!
//! Libraries read the headers of every response and throttle themselves to avoid a 429, so the headers must
//! be exact. [`Keyed::take`] returns the quota that remains after that same request. This file has the limits of
//! one process, and `cluster` joins those of all.

mod calls;
mod cluster;

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use seawall_policy::placement::hash;
use seawall_policy::rate::{Keyed, Per, Policy, Quota, Rate};
use seawall_policy::{Mono, Wall};
use serde::{Deserialize, Serialize};

pub(crate) use self::cluster::ClusterLimits;
use super::errors::Scope;
use crate::id::Id;

const LIMIT: HeaderName = HeaderName::from_static("x-ratelimit-limit");
const REMAINING: HeaderName = HeaderName::from_static("x-ratelimit-remaining");
const RESET: HeaderName = HeaderName::from_static("x-ratelimit-reset");
const RESET_AFTER: HeaderName = HeaderName::from_static("x-ratelimit-reset-after");
const BUCKET: HeaderName = HeaderName::from_static("x-ratelimit-bucket");

/// Keys per limiter, preallocated at 16 bytes each. A key whose burst has refilled needs no slot, so this
/// bounds the tokens that are active at once.
const KEYS_MAX: u32 = 16_384;
/// The most permits that a process leases at once.
const CHUNK_MAX: u32 = 256;

/// The `[chat.rates]` section: rate limits per token and bucket, each counted per channel or guild.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rates {
    /// All requests of a token (Discord: 50 per second).
    pub global: Policy,
    /// Message creation (Discord: 5 per 5 s per channel).
    pub messages: Policy,
    pub edits: Policy,
    pub deletes: Policy,
    /// Adding and removing reactions (Discord: one per 250 ms).
    pub reactions: Policy,
    pub typing: Policy,
    /// All other writes.
    pub changes: Policy,
    pub reads: Policy,
    /// Unauthenticated requests, per client address. Each may cost a token lookup.
    pub unauthenticated: Policy,
}

impl Default for Rates {
    fn default() -> Rates {
        let limit = |count, burst| Policy { rate: Rate::new(count, Per::Second), burst, keys_max: KEYS_MAX };
        Rates {
            global: limit(50, 50),
            messages: limit(1, 5),
            edits: limit(1, 5),
            deletes: limit(5, 5),
            reactions: limit(4, 4),
            typing: limit(1, 5),
            changes: limit(2, 10),
            reads: limit(20, 40),
            unauthenticated: limit(20, 200),
        }
    }
}

impl Rates {
    /// Returns one message per invalid setting, with the fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut errors = Vec::new();
        for (key, policy) in self.named() {
            errors.extend(policy.check().into_iter().map(|advice| format!("{key}.{advice}")));
            if policy.keys_max == 0 {
                errors.push(format!(
                    "{key}.keys_max: use 1 or more, such as {KEYS_MAX}; with 0 all clients share one \
                         limit"
                ));
            }
        }
        errors
    }

    fn named(&self) -> [(&'static str, &Policy); 9] {
        [
            ("global", &self.global),
            ("messages", &self.messages),
            ("edits", &self.edits),
            ("deletes", &self.deletes),
            ("reactions", &self.reactions),
            ("typing", &self.typing),
            ("changes", &self.changes),
            ("reads", &self.reads),
            ("unauthenticated", &self.unauthenticated),
        ]
    }
}

/// A rate limit bucket: a group of routes that share a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Bucket {
    Messages,
    Edits,
    Deletes,
    Reactions,
    Typing,
    Changes,
    Reads,
    Unauthenticated,
}

impl Bucket {
    /// The value of `X-RateLimit-Bucket`. Libraries assume that routes with the same value share a limit.
    fn name(self) -> &'static str {
        match self {
            Bucket::Messages => "messages",
            Bucket::Edits => "edits",
            Bucket::Deletes => "deletes",
            Bucket::Reactions => "reactions",
            Bucket::Typing => "typing",
            Bucket::Changes => "changes",
            Bucket::Reads => "reads",
            Bucket::Unauthenticated => "strangers",
        }
    }
}

struct Limiter {
    keyed: Keyed,
    burst: u32,
    /// The time in which one permit is refilled.
    interval: Duration,
    /// Permits that a process may lease at once: few enough for an unused chunk not to be missed.
    chunk: u32,
}

impl Limiter {
    fn new(policy: &Policy, seed: u64) -> Limiter {
        let burst = policy.burst.max(1);
        let interval = policy.refill_time() / burst;
        let per_second = Duration::from_secs(1).div_duration_f64(interval) as u32;
        let chunk = (burst / 32).min(per_second / 16).clamp(1, CHUNK_MAX);
        Limiter { keyed: Keyed::new(policy, seed), burst, interval, chunk }
    }
}

pub(super) struct RateLimiters {
    global: Limiter,
    messages: Limiter,
    edits: Limiter,
    deletes: Limiter,
    reactions: Limiter,
    typing: Limiter,
    changes: Limiter,
    reads: Limiter,
    unauthenticated: Limiter,
}

/// The quota that remains after a request. Sent in the `X-RateLimit-*` headers, also on errors.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct RateLimitStatus {
    bucket: Bucket,
    limit: u32,
    remaining: u32,
    reset_after: Duration,
}

/// A request that exceeded a rate limit.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct RateLimited {
    pub(super) status: RateLimitStatus,
    pub(super) retry_after: f64,
    pub(super) scope: Scope,
}

impl RateLimiters {
    pub(super) fn new(rates: &Rates, seed: u64) -> RateLimiters {
        RateLimiters {
            global: Limiter::new(&rates.global, seed),
            messages: Limiter::new(&rates.messages, seed),
            edits: Limiter::new(&rates.edits, seed),
            deletes: Limiter::new(&rates.deletes, seed),
            reactions: Limiter::new(&rates.reactions, seed),
            typing: Limiter::new(&rates.typing, seed),
            changes: Limiter::new(&rates.changes, seed),
            reads: Limiter::new(&rates.reads, seed),
            unauthenticated: Limiter::new(&rates.unauthenticated, seed),
        }
    }

    /// Admits an authenticated request, or returns when to retry. `major` is its channel or guild.
    pub(super) fn admit(
        &self,
        bucket: Bucket,
        token: u64,
        major: Option<Id>,
        now: Mono,
    ) -> Result<RateLimitStatus, RateLimited> {
        let key = key(token, major);
        let limit = self.limiter(bucket);
        let status = |left: Quota| RateLimitStatus {
            bucket,
            limit: limit.burst,
            remaining: left.remaining,
            reset_after: left.full_at.since(now),
        };
        let rejected = |retry_at: Mono, scope| RateLimited {
            status: RateLimitStatus { remaining: 0, ..status(limit.keyed.quota(key, now)) },
            retry_after: seconds(retry_at.since(now)),
            scope,
        };
        if let Err(exhausted) = self.global.keyed.check(token, now) {
            return Err(rejected(exhausted.retry_at, Scope::Global));
        }
        limit.keyed.take(key, now).map(status).map_err(|exhausted| rejected(exhausted.retry_at, Scope::User))
    }

    /// Like [`RateLimiters::admit`], and takes the rest of a chunk while both limits are at least half full. Also returns
    /// the number of these spare permits.
    fn lease(
        &self,
        bucket: Bucket,
        token: u64,
        major: Option<Id>,
        now: Mono,
    ) -> Result<(RateLimitStatus, u32), RateLimited> {
        let status = self.admit(bucket, token, major, now)?;
        let (limit, key) = (self.limiter(bucket), key(token, major));
        let spare = limit.chunk.min(self.global.chunk) - 1;
        let limits = [(&self.global, token), (limit, key)];
        let is_granted = spare > 0
            && limits.iter().all(|(limit, key)| limit.keyed.remaining(*key, now) > limit.burst / 2)
            && limits.iter().all(|(limit, key)| limit.keyed.check_n(*key, spare, now).is_ok());
        if !is_granted {
            return Ok((status, 0));
        }
        let Quota { remaining, full_at } = limit.keyed.quota(key, now);
        Ok((RateLimitStatus { remaining, reset_after: full_at.since(now), ..status }, spare))
    }

    /// The status before the last `unused` of the permits that led to `status`.
    fn before_last(&self, status: RateLimitStatus, unused: u32) -> RateLimitStatus {
        RateLimitStatus {
            remaining: status.remaining.saturating_add(unused).min(status.limit.saturating_sub(1)),
            reset_after: status.reset_after.saturating_sub(self.limiter(status.bucket).interval * unused),
            ..status
        }
    }

    /// Admits an unauthenticated request, keyed by client address. A local client has no `address` and is not
    /// limited, since it could read the data files anyway.
    pub(super) fn admit_unauthenticated(
        &self,
        address: Option<u64>,
        now: Mono,
    ) -> Result<RateLimitStatus, RateLimited> {
        let bucket = Bucket::Unauthenticated;
        let limit = &self.unauthenticated;
        let Some(address) = address else {
            return Ok(RateLimitStatus {
                bucket,
                limit: limit.burst,
                remaining: limit.burst,
                reset_after: Duration::ZERO,
            });
        };
        let status = |left: Quota| RateLimitStatus {
            bucket,
            limit: limit.burst,
            remaining: left.remaining,
            reset_after: left.full_at.since(now),
        };
        limit.keyed.take(address, now).map(status).map_err(|exhausted| RateLimited {
            status: RateLimitStatus { remaining: 0, ..status(limit.keyed.quota(address, now)) },
            retry_after: seconds(exhausted.retry_at.since(now)),
            scope: Scope::User,
        })
    }

    fn limiter(&self, bucket: Bucket) -> &Limiter {
        match bucket {
            Bucket::Messages => &self.messages,
            Bucket::Edits => &self.edits,
            Bucket::Deletes => &self.deletes,
            Bucket::Reactions => &self.reactions,
            Bucket::Typing => &self.typing,
            Bucket::Changes => &self.changes,
            Bucket::Reads => &self.reads,
            Bucket::Unauthenticated => &self.unauthenticated,
        }
    }
}

fn key(token: u64, major: Option<Id>) -> u64 {
    hash::of(&[token.to_be_bytes(), major.unwrap_or_default().0.to_be_bytes()].concat())
}

/// Converts to seconds, rounded up to a millisecond so that a client that waits exactly this long is
/// admitted.
fn seconds(wait: Duration) -> f64 {
    wait.as_nanos().div_ceil(1_000_000) as f64 / 1000.0
}

impl RateLimitStatus {
    pub(super) fn write_headers(self, headers: &mut HeaderMap, wall: Wall) {
        let after = seconds(self.reset_after);
        let at = wall.0 as f64 / 1000.0 + after;
        let mut decimal = |name, value: f64| {
            if let Ok(value) = HeaderValue::from_str(&format!("{value:.3}")) {
                headers.insert(name, value);
            }
        };
        decimal(RESET, at);
        decimal(RESET_AFTER, after);
        headers.insert(LIMIT, HeaderValue::from(self.limit));
        headers.insert(REMAINING, HeaderValue::from(self.remaining));
        headers.insert(BUCKET, HeaderValue::from_static(self.bucket.name()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Mono = Mono(1_000_000_000);

    fn limits() -> RateLimiters {
        RateLimiters::new(&Rates::default(), 7)
    }

    #[test]
    fn default_is_valid_and_errors_name_the_key() {
        assert_eq!(Rates::default().check(), [] as [&str; 0]);
        let mut invalid = Rates::default();
        invalid.typing.burst = 0;
        invalid.reads.keys_max = 0;
        let errors = invalid.check();
        assert!(
            errors[0].starts_with("typing.burst: ") && errors[1].starts_with("reads.keys_max: "),
            "{errors:?}"
        );
    }

    #[test]
    fn message_bucket_counts_down_from_five() {
        let limits = limits();
        for left in [4, 3, 2, 1, 0] {
            let status = limits.admit(Bucket::Messages, 1, Some(Id(9)), START).unwrap();
            assert_eq!((status.limit, status.remaining), (5, left));
            assert_eq!(status.reset_after, Duration::from_secs(5 - u64::from(left)));
        }
        let limited = limits.admit(Bucket::Messages, 1, Some(Id(9)), START).unwrap_err();
        assert_eq!((limited.retry_after, limited.scope, limited.status.remaining), (1.0, Scope::User, 0));
        assert!(limits.admit(Bucket::Messages, 1, Some(Id(10)), START).is_ok(), "another channel");
        assert!(limits.admit(Bucket::Messages, 2, Some(Id(9)), START).is_ok(), "another token");
        assert!(limits.admit(Bucket::Edits, 1, Some(Id(9)), START).is_ok(), "another bucket");
        let later = START + Duration::from_secs(1);
        assert!(limits.admit(Bucket::Messages, 1, Some(Id(9)), later).is_ok());
    }

    #[test]
    fn global_limit_spans_all_routes() {
        let limits = limits();
        for channel in 0..50 {
            assert!(limits.admit(Bucket::Typing, 1, Some(Id(channel)), START).is_ok());
        }
        let limited = limits.admit(Bucket::Typing, 1, Some(Id(99)), START).unwrap_err();
        assert_eq!((limited.retry_after, limited.scope), (0.02, Scope::Global));
        assert!(limits.admit(Bucket::Typing, 2, Some(Id(99)), START).is_ok());
    }

    #[test]
    fn request_is_admitted_after_retry_after() {
        let limits = limits();
        let mut now = START;
        for _ in 0..200 {
            match limits.admit(Bucket::Reactions, 1, None, now) {
                Ok(_) => now = now + Duration::from_nanos(333),
                Err(limited) => {
                    now = now + Duration::from_secs_f64(limited.retry_after);
                    assert!(limits.admit(Bucket::Reactions, 1, None, now).is_ok());
                }
            }
        }
    }

    #[test]
    fn only_large_limits_are_leased_and_never_beyond_their_burst() {
        assert_eq!(limits().lease(Bucket::Reads, 1, None, START).unwrap().1, 0);
        let large = Policy { rate: Rate::new(1000, Per::Second), burst: 320, keys_max: 64 };
        let limits = RateLimiters::new(&Rates { global: large.clone(), reads: large, ..Rates::default() }, 7);
        let grants = Vec::from_iter(std::iter::from_fn(|| limits.lease(Bucket::Reads, 1, None, START).ok()));
        assert_eq!(limits.before_last(grants[0].0, grants[0].1).remaining, 319);
        let permits = Vec::from_iter(grants.iter().map(|(_, spare)| spare + 1));
        assert_eq!(permits, [vec![10; 16], vec![1; 160]].concat());
    }

    #[test]
    fn headers_use_discord_format() {
        let status = limits().admit(Bucket::Messages, 1, None, START).unwrap();
        let mut headers = HeaderMap::new();
        status.write_headers(&mut headers, Wall(1_704_067_200_250));
        let read = |name: &str| headers[name].to_str().unwrap().to_owned();
        assert_eq!(read("x-ratelimit-limit"), "5");
        assert_eq!(read("x-ratelimit-remaining"), "4");
        assert_eq!(read("x-ratelimit-reset"), "1704067201.250");
        assert_eq!(read("x-ratelimit-reset-after"), "1.000");
        assert_eq!(read("x-ratelimit-bucket"), "messages");
    }
}
