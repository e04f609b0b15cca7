//! Abuse protection.
//!
//! | When | What |
//! |---|---|
//! | a link is created, or its targets change | [`Abuse::screen`]: the `blocklist` and the `score`; then the `reputation` service |
//! | a visit | the limit on `scanning`, and the blocklist again |
//! | in the background | the [`sweep`]: reputation checks that are still due or due again (`recheck`), and surges of clicks |
//! | an administrator decides | `review` |
//!
//! A hold or a takedown is an edit of the link, so it reaches the caches as any other does. The blocklist changes no
//! link: removing an entry restores its links.

mod blocklist;
mod config;
mod protocol;
mod recheck;
mod reputation;
mod review;
mod scanning;
mod score;
pub mod sweep;
mod types;

use std::sync::Arc;

use seawall_net::host::{Fault, Host};
use seawall_net::layer::rate::client_key;
use seawall_net::telemetry::Counter;
use seawall_policy::Clock;
use seawall_policy::deadline::Deadline;
use seawall_policy::placement::hash;
use seawall_policy::rate::{Keyed, Per, Policy, Rate};

use self::blocklist::Blocklist;
use self::recheck::Allowance;
use self::reputation::{Finding, Reputation};
use self::score::Signal;
use crate::caller::Caller;
use crate::link::{FollowUp, Review, StoredLink, Verdict};
use crate::service::LinkError;

pub use config::{Config, Creators, Protocol, ReputationConfig};
pub(crate) use review::routes;
pub use scanning::ScanLimit;
pub use score::Signals;
pub use types::{REASON_LEN_MAX, ReviewRequest};

/// More links than this by one creator, or to one host, are a burst. The allowance refills in 10 minutes.
const BURST_LINKS: u32 = 30;
const BURST_REFILL_PER_MINUTE: u32 = 3;
const BURST_KEYS_MAX: u32 = 16_384;

pub struct Abuse {
    pub scanning: ScanLimit,
    blocklist: Blocklist,
    reputation: Option<Reputation>,
    rechecks: Option<Allowance>,
    /// This process's recent links, by creator and by host.
    bursts: Keyed,
    config: Config,
    clock: Arc<dyn Clock>,
    holds: Counter,
    failed_rechecks: Counter,
}

impl Abuse {
    /// # Errors
    /// A file of the configuration is missing or invalid.
    pub async fn open(config: &Config, host: &Host) -> Result<Abuse, Fault> {
        let rate = Rate::new(BURST_REFILL_PER_MINUTE, Per::Minute);
        Ok(Abuse {
            scanning: ScanLimit::new(config.unknown_codes_max, host),
            reputation: Reputation::open(&config.reputation, host)?,
            rechecks: Allowance::new(config.reputation.rechecks_per_hour),
            blocklist: Blocklist::open(&config.blocklist_files, host).await?,
            bursts: Keyed::new(&Policy { rate, burst: BURST_LINKS, keys_max: BURST_KEYS_MAX }, host.seed),
            config: config.clone(),
            clock: host.clock.clone(),
            holds: host.metrics.counter("holds", "Links held for review by their score or their reputation"),
            failed_rechecks: host.metrics.counter(
                "reputation_rechecks_failed",
                "Background checks of a link that got no result from the reputation service",
            ),
        })
    }

    /// Checks a link that is about to be created or imported, or to replace `before` with other targets. May hold it.
    /// Does no I/O and counts nothing, so a dry run can call it.
    ///
    /// # Errors
    /// A target is on the blocklist.
    pub fn screen(
        &self,
        link: &mut StoredLink,
        before: Option<&StoredLink>,
        caller: &Caller,
    ) -> Result<(), LinkError> {
        if let Some(host) = self.listed_host(link) {
            return Err(LinkError::Blocklisted(host));
        }
        // An approval covers the targets that the administrator saw. A hold or a block stays.
        link.review.take_if(|review| review.verdict == Verdict::Approved);
        let mut signals = Signals::default();
        if self.config.score_creators.include(caller) {
            let now = self.clock.now();
            let is_burst = |key| before.is_none() && self.bursts.remaining(key, now) == 0;
            signals = Signals::of_targets(link, before)
                .with(Signal::Anonymous, caller.is_anonymous)
                .with(Signal::CreatorBurst, creator_key(caller).is_some_and(is_burst))
                .with(Signal::HostBurst, is_burst(host_key(link)));
        }
        // Anyone can click, so clicks count only against links that no credential vouches for.
        let is_watched = signals.has(Signal::Anonymous)
            && signals.with(Signal::ClickSurge, true).score() >= self.config.hold_score;
        let follow_up = FollowUp {
            due_at: self.clock.wall(),
            needs_lookup: self.reputation.is_some() && self.config.reputation.creators.include(caller),
            needs_recheck: false,
            watched: is_watched.then_some(signals),
        };
        link.follow_up = follow_up.if_needed().filter(|_| link.review.is_none());
        if signals.score() >= self.config.hold_score {
            hold(link, signals.explain());
        }
        Ok(())
    }

    /// Asks the reputation service about a screened link, if it responds at once. Otherwise the sweep does.
    pub async fn look_up(&self, link: &mut StoredLink, deadline: Deadline) {
        let needs_lookup = link.follow_up.is_some_and(|follow_up| follow_up.needs_lookup);
        if let Some(reputation) = self.reputation.as_ref().filter(|_| needs_lookup) {
            let finding = Box::pin(reputation.check_for_request(link, deadline)).await;
            self.apply(link, finding);
        }
    }

    /// Holds or releases a link that has a follow-up, and plans the next lookup.
    fn apply(&self, link: &mut StoredLink, finding: Finding) {
        let Some(before) = link.follow_up else { return };
        let mut next = FollowUp { needs_lookup: false, needs_recheck: self.rechecks.is_some(), ..before };
        let now = self.clock.wall();

        match finding {
            Finding::Unknown => {}
            Finding::Clean => {
                link.review.take_if(|review| before.needs_recheck && review.verdict == Verdict::Held);
                if next.watched.is_none() {
                    next.due_at = recheck::next_turn(link, now);
                }
                link.follow_up = next.if_needed();
            }
            Finding::Harmful(threat) => {
                hold(link, threat.reason);
                let expires_at = threat.expires_at.filter(|_| next.needs_recheck);
                link.follow_up =
                    expires_at.map(|at| FollowUp { due_at: recheck::at_expiry(at, now), ..next });
            }
        }
    }

    /// Counts a screened link once it is stored.
    pub fn record(&self, link: &StoredLink, before: Option<&StoredLink>, caller: &Caller) {
        if is_held(link) && !before.is_some_and(is_held) {
            self.holds.inc();
        }
        if before.is_none() && self.config.score_creators.include(caller) {
            for key in creator_key(caller).into_iter().chain([host_key(link)]) {
                // A used-up allowance is the signal.
                let _ = self.bursts.check(key, self.clock.now());
            }
        }
    }

    /// Whether a visitor must not be sent to this normalised URL. Called for every redirect.
    #[inline]
    #[must_use]
    pub fn blocks(&self, url: &[u8]) -> bool {
        self.blocklist.find(url).is_some()
    }

    #[must_use]
    pub fn has_blocklist(&self) -> bool {
        self.blocklist.is_configured()
    }

    /// The link as readers see it: blocked while a target is on the blocklist. The result must not be stored.
    #[must_use]
    pub fn with_blocklist(&self, mut link: StoredLink) -> StoredLink {
        let is_blocked = link.review.as_ref().is_some_and(|review| review.verdict == Verdict::Blocked);
        if let Some(host) = self.listed_host(&link).filter(|_| !is_blocked) {
            let reason = format!("{host} is on the domain blocklist");
            link.review = Some(Review { verdict: Verdict::Blocked, reason });
        }
        link
    }

    fn listed_host(&self, link: &StoredLink) -> Option<String> {
        let host = link.targets().find_map(|url| self.blocklist.find(url.as_bytes()))?;
        Some(String::from_utf8_lossy(host).into_owned())
    }
}

/// Reads the files that a start would read, and returns an error for each that cannot be used.
#[must_use]
pub fn check_files(config: &Config) -> Vec<String> {
    Blocklist::check_files(&config.blocklist_files)
        .chain(Reputation::check_files(&config.reputation))
        .collect()
}

/// Holds a link, unless it has a review already.
fn hold(link: &mut StoredLink, reason: String) {
    link.review.get_or_insert(Review { verdict: Verdict::Held, reason });
    link.follow_up = None;
}

fn is_held(link: &StoredLink) -> bool {
    link.review.as_ref().is_some_and(|review| review.verdict == Verdict::Held)
}

/// `None` for a caller on this machine without an API key.
fn creator_key(caller: &Caller) -> Option<u64> {
    let by_key = caller.key_id.as_ref().map(|id| hash::of(format!("key {id}").as_bytes()));
    by_key.or_else(|| client_key(caller.address?))
}

fn host_key(link: &StoredLink) -> u64 {
    hash::of(score::host(&link.url).as_bytes())
}
