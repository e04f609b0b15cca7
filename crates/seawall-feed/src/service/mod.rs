//! The operations: what people can do. No HTTP, no statements, no commands of the graph's protocol except through
//! [`Graph`].
//!
//! Everything people see of each other is written to the graph first, then what follows from it goes into the queue, and
//! only then it is answered. A request that broke off between the two is completed by sending it again with the same key;
//! a post that is only in the graph is found by whoever makes a feed.

mod people;
mod posts;
mod talk;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quick_cache::sync::Cache;
use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;
use seawall_policy::rate::{self, Keyed};
use seawall_policy::{Clock, Mono, Rng, Wall};

use crate::cache::FeedCache;
use crate::degrade::Ladder;
use crate::graph::{Edge, Graph, Key, Object, edges, objects, query};
use crate::home::{Ask, Homes};
use crate::id::Id;
use crate::model::{Author, Home, Why};
use crate::refusal::Refusal;
use crate::storage::{Job, Priority, Storage, token_user};
use crate::time::Timestamp;

pub use people::{HANDLE_LEN, NAME_MAX, SignedUp, check_handle};
pub use posts::{NewPost, TEXT_MAX, URL_MAX};

/// How long an answer about a token is believed; a token that is ended through another process works for so long.
const TOKEN_TTL: Duration = Duration::from_secs(10);
/// Tokens remembered, some 150 bytes each.
const TOKENS_MAX: usize = 65_536;
/// When a write may be worth another try while the ladder is against it.
const LEVEL_RETRY: Duration = Duration::from_secs(10);
/// A feed that is made for somebody who logs in must be ready by then (S1, Cache Warming).
const WARM_WITHIN: Duration = Duration::from_secs(1);
/// Most of anything on one page.
pub const PAGE_MAX: usize = 100;
/// What a page has unless it is said.
pub const PAGE: usize = 20;

/// What the operations need.
pub struct Parts {
    /// What we keep by ourselves.
    pub storage: Storage,
    /// What people see of each other.
    pub graph: Graph,
    /// Feeds in memory.
    pub cache: Arc<FeedCache>,
    /// How they are made and shown.
    pub homes: Arc<Homes>,
    /// What is given up at the moment.
    pub ladder: Ladder,
    /// What time it is.
    pub clock: Arc<dyn Clock>,
    /// How many people one may follow or block in a while.
    pub follow_rate: rate::Policy,
    /// How much one may write in a while.
    pub write_rate: rate::Policy,
}

/// All operations.
pub struct Service {
    parts: Parts,
    tokens: Cache<String, (Option<Id>, Mono, u64)>,
    /// Rises when tokens end, so that no answer from before is believed.
    round: AtomicU64,
    follows: Keyed,
    writes: Keyed,
    rng: Mutex<Rng>,
}

impl Service {
    /// Over these parts.
    #[must_use]
    pub fn new(parts: Parts, seed: u64) -> Arc<Service> {
        Arc::new(Service {
            tokens: Cache::new(TOKENS_MAX),
            round: AtomicU64::new(0),
            follows: Keyed::new(&parts.follow_rate, seed),
            writes: Keyed::new(&parts.write_rate, seed ^ 1),
            rng: Mutex::new(Rng::new(seed)),
            parts,
        })
    }

    /// What the operations are made of, for the operator's calls.
    #[must_use]
    pub fn parts(&self) -> &Parts {
        &self.parts
    }

    /// Whose token this is.
    ///
    /// # Errors
    /// [`Refusal::Nobody`], or the store cannot be asked.
    pub async fn user_of(&self, token: &str) -> Result<Id, Refusal> {
        // Not remembered either: what has not the form of a token may be as long as a body.
        if token_user(token).is_none() {
            return Err(Refusal::Nobody);
        }
        let now = self.parts.clock.now();
        let round = self.round.load(Ordering::Acquire);
        if let Some((user, until, of)) = self.tokens.get(token)
            && now < until
            && of == round
        {
            return user.ok_or(Refusal::Nobody);
        }
        let user = self.parts.storage.user_of(token).await?;
        self.tokens.insert(token.to_owned(), (user, now + TOKEN_TTL, round));
        user.ok_or(Refusal::Nobody)
    }

    /// A page of somebody's home feed.
    pub async fn home(&self, reader: Id, ask: Ask, deadline: Deadline) -> Home {
        self.parts.homes.page(reader, ask, deadline).await
    }

    /// Why a post is in the caller's feed.
    ///
    /// # Errors
    /// [`Refusal::NoPost`] when it is not.
    pub async fn why(&self, reader: Id, post: Id, deadline: Deadline) -> Result<Why, Refusal> {
        self.parts.homes.why(reader, post, deadline).await?.ok_or(Refusal::NoPost(post))
    }

    /// Somebody has logged in: their feed is made before they ask for it.
    ///
    /// # Errors
    /// The queue cannot be written; it is made when they ask.
    pub async fn warm(&self, reader: Id, deadline: Deadline) -> Result<(), Refusal> {
        let within = i64::try_from(WARM_WITHIN.as_millis()).unwrap_or(i64::MAX);
        let job = Job::Warm { reader, until_ms: self.parts.clock.wall().0 + within };
        Ok(self.parts.storage.jobs_add(&[(Priority::Login, job)], None, deadline).await?)
    }

    /// Whether something may be written now, and by this user.
    fn may_write(&self, user: Id) -> Result<(), Refusal> {
        if self.parts.ladder.effects().read_only {
            return Err(Refusal::ReadOnly { retry: LEVEL_RETRY });
        }
        self.within(&self.writes, user)
    }

    fn within(&self, limit: &Keyed, user: Id) -> Result<(), Refusal> {
        let now = self.parts.clock.now();
        let key = seawall_policy::placement::hash::of(&user.get().to_le_bytes());
        limit.check(key, now).map_err(|exhausted| Refusal::TooMany { retry: exhausted.retry_at.since(now) })
    }

    /// The client's key, or one for this request alone.
    fn key(&self, user: Option<Id>, kind: &str, given: Option<&[u8]>) -> Key {
        match given {
            Some(key) => Key::of(user, kind, key),
            None => {
                let mut rng = self.rng.lock().unwrap_or_else(PoisonError::into_inner);
                Key::drawn(rng.next_u64(), rng.next_u64())
            }
        }
    }

    /// Seconds since 1970.
    fn now(&self) -> u32 {
        seconds(self.parts.clock.wall())
    }

    /// Those of these people whom `caller` does not see, because one of the two blocks the other.
    async fn apart(&self, caller: Id, people: &[Id], deadline: Deadline) -> Result<Vec<Id>, Refusal> {
        if people.is_empty() {
            return Ok(Vec::new());
        }
        let mut ask = Pipeline::new();
        ask.command(3 + people.len()).word("ASSOC.GET").number(caller.get()).word("apart");
        ask.numbers(people.iter().map(|id| id.get()));
        let answered = self.parts.graph.read(&ask, deadline).await?;
        Ok(crate::graph::tallies(&mut answered.values())?.into_iter().map(|(id, _)| id).collect())
    }

    async fn objects(&self, ids: &[Id], deadline: Deadline) -> Result<Vec<Option<Object>>, Refusal> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let mut ask = Pipeline::new();
        ask.command(1 + ids.len()).word("OBJ.MGET").numbers(ids.iter().map(|id| id.get()));
        objects(&mut self.parts.graph.read(&ask, deadline).await?.values())
    }

    /// Names of people, in this order.
    async fn authors(&self, ids: &[Id], deadline: Deadline) -> Result<Vec<Option<Author>>, Refusal> {
        let found = self.objects(ids, deadline).await?;
        let named = ids.iter().zip(found).map(|(id, object)| match object {
            Some(Object::Person(person)) => {
                Some(Author { id: *id, handle: person.handle, name: person.name })
            }
            _ => None,
        });
        Ok(named.collect())
    }

    /// Part of a list, newest first, and where the next part begins.
    async fn list(
        &self,
        from: Id,
        kinds: &[&str],
        after: After,
        limit: usize,
        deadline: Deadline,
    ) -> Result<(Vec<(usize, Edge)>, Option<After>), Refusal> {
        let wanted = limit + after.passed + 1;
        let mut ask = Pipeline::new();
        for kind in kinds {
            query::time_range(&mut ask, from, kind, after.at, Timestamp::default(), wanted as u64);
        }
        let answered = self.parts.graph.read(&ask, deadline).await?;
        let answers = &mut answered.values();
        let mut all = Vec::new();
        for kind in 0..kinds.len() {
            all.extend(edges(answers)?.into_iter().map(|edge| (kind, edge)));
        }
        // Stable: equal times stay in the graph's order.
        all.sort_by_key(|(_, edge)| std::cmp::Reverse(edge.at));
        let has_more = all.len() >= wanted;
        let is_tied = has_more && wanted > 1 && all[wanted - 2].1.at == all[wanted - 1].1.at;
        all.truncate(wanted - 1);
        let next = all.last().filter(|_| has_more).map(|(_, last)| {
            let passed = all.iter().filter(|(_, edge)| edge.at == last.at).count();
            match last.at.as_micros().checked_sub(1).and_then(Timestamp::from_micros) {
                // Nothing has to be counted off, so the cursor holds even if the last item is deleted.
                Some(earlier) if !is_tied => After { at: earlier, passed: 0 },
                _ => After { at: last.at, passed },
            }
        });
        Ok((all.split_off(after.passed.min(all.len())), next))
    }
}

/// After something was written: what did not follow may still have to, so it is not known to be done.
fn begun<T>(rest: Result<T, Refusal>) -> Result<T, Refusal> {
    rest.map_err(|refusal| match refusal {
        Refusal::Busy | Refusal::Late | Refusal::ReadOnly { .. } | Refusal::Unavailable { .. } => {
            Refusal::Unknown
        }
        other => other,
    })
}

/// Where a page of a list in the order of time begins: at this time or earlier, after skipping so many.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct After {
    at: Timestamp,
    passed: usize,
}

impl After {
    /// The first page.
    pub const FIRST: After = After { at: Timestamp::MAX, passed: 0 };

    /// As clients carry it.
    #[must_use]
    pub fn text(self) -> String {
        format!("{}.{:06}-{}", self.at.seconds(), self.at.subsec_micros(), self.passed)
    }

    /// Reads what [`After::text`] wrote.
    ///
    /// # Errors
    /// It is something else.
    pub fn parse(text: &str) -> Result<After, Refusal> {
        let parse = || {
            let (at, passed) = text.split_once('-')?;
            let passed = passed.parse().ok().filter(|passed| *passed <= 1_000)?;
            let at = match at.split_once('.') {
                Some((seconds, micros)) => Timestamp::new(
                    seconds.parse().ok()?,
                    micros.parse().ok().filter(|micros| *micros < 1_000_000)?,
                ),
                // Earlier versions counted from the end of a whole second.
                None => Timestamp::end_of_second(at.parse().ok()?),
            };
            Some(After { at, passed })
        };
        parse().ok_or_else(|| {
            Refusal::Invalid("after: send `next` as it came with the page before, or leave it out".to_owned())
        })
    }
}

fn seconds(wall: Wall) -> u32 {
    u32::try_from(wall.0 / 1000).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_in_a_list_is_read_as_it_was_written() {
        let after = After { at: Timestamp::new(1_766_000_000, 42), passed: 3 };
        assert_eq!(After::parse(&after.text()), Ok(after));
        assert_eq!(After::parse("7-2"), Ok(After { at: Timestamp::end_of_second(7), passed: 2 }));
        for odd in ["", "1", "-", "1-x", "x-1", "1-1001", "1.1000000-0", "1.-0", "99999999999-1"] {
            assert!(After::parse(odd).is_err(), "{odd}");
        }
    }
}
