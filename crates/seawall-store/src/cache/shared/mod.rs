//! The tier that all processes share, on Redis.
//!
//! ## What keeps it from being wrong
//!
//! The same rule as in [`near`](super::near): a floor, and no answer from below it. Here the floor lies in Redis, beside
//! the entries it speaks for, and means: *every change up to here was taken out of these entries*.
//!
//! - Every process follows the changes and takes them out, in order ([`Shared::hear`]); it goes on only from a floor that
//!   is not behind what it has told. So it does not matter who does it first, and who was away does it again.
//! - An entry comes in only if it was read at the floor or later ([`FILL`]).
//! - A process believes an entry only if the floor, or the entry, is not behind what it has heard itself ([`Shared::look`]).
//!
//! Floor and entries lie in one slot, so one server has both, and each step is one script. Whatever Redis loses (a
//! failover that lost the last seconds, a restart from an old copy, a flush) it loses of both together: the floor goes
//! back, nobody believes the entries, and the changes since are taken out again. Those that are gone from the change
//! stream raise the *base*: entries from below it count no more.
//!
//! ## One question for all processes
//!
//! Whoever finds nothing leaves a mark ([`LOOK`]) and asks the source; others that come while the mark stands wait a
//! moment for the answer. The mark is no lock that anything depends on: lost or outlived, the source is asked twice.
//!
//! ## What it costs when it is gone
//!
//! Nothing waits for a connection; calls have a time and places; five failures in a row leave it alone for a minute. All
//! of that sends requests to the source, whose own places are what protects it: three in four may come at once.

mod config;
mod link;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use redis::{Cmd, FromRedisValue};
use seawall_net::tasks::Tasks;
use seawall_policy::admission::{Ask, Chain, Parts, Places};
use seawall_policy::breaker::Breaker;
use seawall_policy::inflight::Limit;
use seawall_policy::placement::hash;
use seawall_policy::priority::Priority;
use seawall_policy::{Clock, Outcome, Rng, cache};

use self::config::Place;
use self::link::{Link, is_of_no_use};
use super::metrics::{Call, Metrics};
use crate::types::Position;

pub use config::Config;

/// How long others wait for whoever asks the source. Longer than a point read takes; a load that takes longer is begun
/// again by the next one.
const ASKING_MAX: Duration = Duration::from_millis(250);
/// When those who wait look again: after 75 ms all in all they ask themselves.
const LOOKS: [Duration; 4] = [
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(20),
    Duration::from_millis(40),
];
/// Slots over which a shard's entries are spread in a cluster: five or so for each of three masters. Each costs a call
/// for every handful of changes.
const SLOTS: u64 = 16;

/// KEYS: floor, entry, mark. ARGV: how long a mark stands, in ms. Gives the floor, the entry, and whether the caller is
/// the one to ask.
const LOOK: &str = "
local floor, entry = redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])
if entry then return {floor, entry, 0} end
local first = redis.call('SET', KEYS[3], '', 'NX', 'PX', ARGV[1])
return {floor, false, first and 1 or 0}";

/// KEYS: floor, entry, mark. Gives the floor and the entry.
const GIVE_UP: &str = "
redis.call('DEL', KEYS[3])
return redis.call('MGET', KEYS[1], KEYS[2])";

/// KEYS: floor, entry, mark. ARGV: the position it was read at, the entry, its time in ms.
const FILL: &str = "
redis.call('DEL', KEYS[3])
local heard = string.match(redis.call('GET', KEYS[1]) or '', ' (%d+)$')
local known = string.match(redis.call('GET', KEYS[2]) or '', '^(%d+) ') or '0'
local at = tonumber(ARGV[1])
if not heard or at < tonumber(heard) or at < tonumber(known) then return 0 end
redis.call('SET', KEYS[2], ARGV[2], 'PX', ARGV[3])
return 1";

/// KEYS: floor, and the entries that were changed. ARGV: the changes after this position … up to this one; whether some
/// before them are gone (1); how long the floor is kept, in ms. What was read since stays. Gives the floor as it is then: if
/// that is below the first position, changes before it are missing, and nothing was done.
const HEAR: &str = "
local from, to = tonumber(ARGV[1]), tonumber(ARGV[2])
local base, heard = string.match(redis.call('GET', KEYS[1]) or '', '^(%d+) (%d+)$')
if not heard or (ARGV[3] == '1' and tonumber(heard) < to) then
  base, heard = ARGV[2], ARGV[2]
elseif tonumber(heard) < from then
  return heard
end
for i = 2, #KEYS do
  local known = string.match(redis.call('GET', KEYS[i]) or '', '^(%d+) ')
  if known and tonumber(known) < to then redis.call('DEL', KEYS[i]) end
end
if tonumber(heard) < to then heard = ARGV[2] end
redis.call('SET', KEYS[1], base .. ' ' .. heard, 'PX', ARGV[4])
return heard";

/// The tier on Redis.
pub(super) struct Shared {
    link: Link,
    gate: Chain,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    ttl: Duration,
    timeout: Duration,
    /// What the keys of each shard begin with.
    names: Box<[String]>,
    slots: u64,
}

/// Something is in the tier, or not.
enum Look {
    /// This, and every change up to there was considered.
    Found(Option<Bytes>, Position),
    /// Nothing that counts: the source is to be asked.
    Ask,
    /// Somebody asks the source just now.
    Wait,
}

/// The tier cannot be asked.
#[derive(Debug)]
pub(super) struct Away;

impl Shared {
    /// Not connected yet. `names` say whose entries these are, for each shard: nobody else may use the same.
    ///
    /// # Errors
    /// Advice, when the configuration is wrong.
    pub(super) fn new(
        config: &Config,
        password: Option<String>,
        names: Box<[String]>,
        clock: Arc<dyn Clock>,
        metrics: Metrics,
    ) -> Result<Shared, &'static str> {
        let place = Place::parse(&config.url)?;
        let slots = if matches!(place, Place::Cluster(_)) { SLOTS } else { 1 };
        let gate = Chain::new(Parts {
            places: Places::Fixed(Limit::new(config.in_flight_max)),
            breaker: Some(Breaker::new(config.breaker.clone())),
            ..Parts::default()
        });
        let link = Link::new(place, password);
        Ok(Shared { link, gate, clock, metrics, ttl: config.ttl, timeout: config.timeout, names, slots })
    }

    /// Keeps a connection as long as the system runs.
    pub(super) async fn keep_connected(self: Arc<Shared>, tasks: Tasks) {
        self.link.keep(&tasks).await;
    }

    /// What the tier has of a key that is true up to `floor` at least, and up to where it is. Waits a moment for another
    /// process that asks the source just now. None: the source is to be asked.
    pub(super) async fn find(
        &self,
        shard: u32,
        key: &str,
        floor: Position,
    ) -> Option<(Option<Bytes>, Position)> {
        for pause in LOOKS {
            match self.look(shard, key, floor).await.ok()? {
                Look::Found(value, at) => return Some((value, at)),
                Look::Ask => return None,
                Look::Wait => tokio::time::sleep(pause).await,
            }
        }
        match self.look(shard, key, floor).await.ok()? {
            Look::Found(value, at) => Some((value, at)),
            Look::Ask | Look::Wait => None,
        }
    }

    /// The source had no answer: nobody waits for it any longer. Says what the tier has of the key, if that is true up to `floor`:
    /// what it had before may be what this process knows to be deleted.
    pub(super) async fn give_up(&self, shard: u32, key: &str, floor: Position) -> Option<Bytes> {
        let (heard, entry): (Option<String>, Option<Vec<u8>>) =
            self.call(&script(GIVE_UP, &self.keys(shard, key), |command| command)).await.ok()?;
        believed(heard, entry?, floor)?.0
    }

    async fn look(&self, shard: u32, key: &str, floor: Position) -> Result<Look, Away> {
        let command = script(LOOK, &self.keys(shard, key), |c| c.arg(ASKING_MAX.as_millis() as u64));
        let (heard, entry, first): (Option<String>, Option<Vec<u8>>, u8) = self.call(&command).await?;
        let Some(entry) = entry else { return Ok(if first == 1 { Look::Ask } else { Look::Wait }) };
        Ok(believed(heard, entry, floor).map_or(Look::Ask, |(value, at)| Look::Found(value, at)))
    }

    /// Enters what the source said at position `at`, unless it changed since. `ttl`: if not as long as usual.
    pub(super) async fn fill(
        &self,
        shard: u32,
        key: &str,
        value: Option<&Bytes>,
        at: Position,
        absent_ttl: Duration,
    ) {
        let ttl = if value.is_some() { self.ttl } else { absent_ttl };
        // Spread by the key and the moment: who fills many at once must not see them all go at once.
        let mut luck = Rng::new(hash::hk(key.as_bytes()) as u64 ^ self.clock.now().0);
        let ttl = cache::spread(ttl, &mut luck).as_millis().max(1) as u64;
        let command = script(FILL, &self.keys(shard, key), |c| c.arg(at.0).arg(entry(value, at)).arg(ttl));
        // Not kept is as good: the source is asked again.
        let _ = self.call::<u8>(&command).await;
    }

    /// Takes out what was changed after `from` and up to `to`; `is_gap`: some changes before that are gone from the
    /// stream. Says from where on changes are to be told next. Not through the gate: those who tell do so at their own
    /// pace, and must notice when it is back.
    pub(super) async fn hear(
        &self,
        shard: u32,
        (from, to): (Position, Position),
        is_gap: bool,
        changed: &[&str],
    ) -> Result<Position, Away> {
        let mut next = to;
        for slot in 0..self.slots {
            let name = self.slot_name(shard, slot);
            let ours = changed.iter().filter(|key| self.slot(key) == slot);
            let keys: Vec<_> =
                std::iter::once(floor_key(&name)).chain(ours.map(|key| entry_key(&name, key))).collect();
            // It is renewed once a second, and the shortest time that can be set is one.
            let kept = 2 * self.ttl.as_millis() as u64;
            let command = script(HEAR, &keys, |c| c.arg(from.0).arg(to.0).arg(u8::from(is_gap)).arg(kept));
            let (number, mut connection) = self.link.current().ok_or(Away)?;
            let heard = tokio::time::timeout(self.timeout, connection.call::<String>(&command)).await;
            match heard.map(|heard| heard.map(|text| text.parse())) {
                Ok(Ok(Ok(heard))) => next = next.min(Position(heard)),
                Ok(Ok(Err(_))) => return Err(Away),
                failed => {
                    if failed.is_err() || failed.is_ok_and(|f| f.is_err_and(|error| is_of_no_use(&error))) {
                        self.link.lost(number);
                    }
                    return Err(Away);
                }
            }
        }
        Ok(next)
    }

    async fn call<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Away> {
        let Some((number, mut connection)) = self.link.current() else {
            self.metrics.call(Call::Passed);
            return Err(Away);
        };
        let begun = self.clock.now();
        let Ok(pass) = self.gate.admit(&Ask::new(Priority::P0), begun) else {
            self.metrics.call(Call::Passed);
            return Err(Away);
        };
        let answer = tokio::time::timeout(self.timeout, connection.call(command)).await;
        let (outcome, call, is_lost) = match &answer {
            Ok(Ok(_)) => (Outcome::Success, Call::Answered, false),
            Ok(Err(error)) => (Outcome::Failed, Call::Failed, is_of_no_use(error)),
            Err(_) => (Outcome::Timeout, Call::Failed, true),
        };
        if is_lost {
            self.link.lost(number);
        }
        let now = self.clock.now();
        if let Some(change) = pass.report(outcome, now) {
            tracing::warn!(from = ?change.from, to = ?change.to, "breaker of the shared cache changed state");
        }
        self.metrics.call(call);
        self.metrics.redis_seconds.observe(now.since(begun).as_secs_f64());
        answer.map_err(|_| Away)?.map_err(|_| Away)
    }

    fn keys(&self, shard: u32, key: &str) -> [String; 3] {
        let name = self.slot_name(shard, self.slot(key));
        [floor_key(&name), entry_key(&name, key), format!("{name}:asking:{key}")]
    }

    fn slot(&self, key: &str) -> u64 {
        // The upper bits say which shard.
        hash::hk(key.as_bytes()) as u64 % self.slots
    }

    /// What the keys of a slot begin with. A cluster places them by what stands in braces.
    fn slot_name(&self, shard: u32, slot: u64) -> String {
        format!("{{{}:{slot}}}", self.names[shard as usize])
    }
}

fn floor_key(name: &str) -> String {
    format!("{name}:heard")
}

fn entry_key(name: &str, key: &str) -> String {
    format!("{name}:entry:{key}")
}

/// A script by its text: Redis keeps what it compiled of it, and no server can lack it.
fn script(text: &str, keys: &[String], args: impl FnOnce(&mut Cmd) -> &mut Cmd) -> Cmd {
    let mut command = redis::cmd("EVAL");
    command.arg(text).arg(keys.len()).arg(keys);
    args(&mut command);
    command
}

/// What an entry says and up to where that is true, if it is up to `floor` at least. `heard` is the floor in Redis.
fn believed(heard: Option<String>, entry: Vec<u8>, floor: Position) -> Option<(Option<Bytes>, Position)> {
    let ((base, heard), (at, value)) = (parse_floor(&heard?)?, parse_entry(entry)?);
    // True when it was read, and until the last change that the tier has heard of.
    let true_at = at.max(heard);
    (at >= base && true_at >= floor).then_some((value, true_at))
}

/// `BASE HEARD`.
fn parse_floor(text: &str) -> Option<(Position, Position)> {
    let (base, heard) = text.split_once(' ')?;
    Some((Position(base.parse().ok()?), Position(heard.parse().ok()?)))
}

/// An entry as it is kept: the position it was read at, and `+` with the value or `-` for none.
fn entry(value: Option<&Bytes>, at: Position) -> Vec<u8> {
    let mut text = format!("{} ", at.0).into_bytes();
    match value {
        Some(value) => {
            text.push(b'+');
            text.extend_from_slice(value);
        }
        None => text.push(b'-'),
    }
    text
}

fn parse_entry(text: Vec<u8>) -> Option<(Position, Option<Bytes>)> {
    let space = text.iter().position(|b| *b == b' ')?;
    let at = Position(std::str::from_utf8(&text[..space]).ok()?.parse().ok()?);
    match text.get(space + 1)? {
        b'+' => Some((at, Some(Bytes::from(text).slice(space + 2..)))),
        b'-' => Some((at, None)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_reads_back_and_anything_else_is_none() {
        for value in [None, Some(Bytes::new()), Some(Bytes::from_static(b"http://x/ +-"))] {
            assert_eq!(parse_entry(entry(value.as_ref(), Position(42))), Some((Position(42), value)));
        }
        for odd in ["", "42", "42 ", "x +y", "42 *y", " +y"] {
            assert_eq!(parse_entry(odd.into()), None, "{odd:?}");
        }
        assert_eq!(parse_floor("3 14"), Some((Position(3), Position(14))));
        assert_eq!([parse_floor("3"), parse_floor("3 x")], [None, None]);
    }
}
