//! What the processes share through Redis. The store stays the authority: Redis is never the reason for a rejection.
//!
//! | key | value | trusted if |
//! |---|---|---|
//! | `channel:ID` | its location | always, because a channel never moves |
//! | `user:ID` | the profile and a digest of the token | valid up to the shard's [`Floor`] |
//! | `guild:ID` | settings, roles and members | the primary has no later event that changes them |
//!
//! With regions, users are not kept here: the owner that changes one can hide the entry only in its own region's Redis.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use seawall_net::host::{Fault, Host};
use seawall_net::tasks::Tasks;
use seawall_policy::Mono;
use seawall_store::cache::{Invalidation, Redis, RedisTier};
use seawall_store::{Batch, Event, Freshness, Op, Position, Sql};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::id::Id;
use crate::model::{Guild, Member, Role, User};
use crate::state::GuildState;
use crate::storage::changes::{SESSION_TOPIC, TOKEN_TOPIC, TOPIC};
use crate::storage::placement::short_hash;
use crate::storage::users::parse_user;
use crate::storage::{
    ChannelLocation, Storage, StorageError, Summary, Trait, hk_channel, hk_guild, hk_user, token_hash,
    token_user,
};

/// How long a [`Floor`] lasts. It bounds what a process that receives no events can miss.
const FLOOR_TTL: Duration = Duration::from_secs(5);
/// A guild with more members is not shared: at 200 bytes each, its entry would delay other calls to Redis.
const MEMBERS_MAX: usize = 5000;

const SECRET: Sql = Sql {
    name: "the installation's secret",
    text: "INSERT INTO chat_settings (hk, name, value) VALUES ($1, 'redis', $2)
           ON CONFLICT (hk, name) DO UPDATE SET value = chat_settings.value RETURNING value",
};
const USER: Sql = Sql {
    name: "a user and its tokens",
    text: "SELECT u.id, u.username, u.global_name, u.avatar, u.bot, u.flags, t.hash FROM chat_users AS u
           LEFT JOIN chat_tokens AS t ON t.hk = u.hk AND t.user_id = u.id WHERE u.hk = $1 AND u.id = $2",
};

pub(in crate::storage) struct Shared {
    pub(super) tier: RedisTier,
    tasks: Tasks,
    pub(super) ttl: Duration,
    /// Keys the token digests, so that neither a token nor its stored hash is in Redis.
    secret: String,
    floors: Vec<Mutex<Option<Floor>>>,
}

/// A shard's position at a time when this process knew of `revocations` revoked tokens, and so after all of them.
#[derive(Clone, Copy)]
struct Floor {
    at: Position,
    read_at: Mono,
    revocations: u64,
}

#[derive(Serialize, Deserialize)]
struct UserEntry {
    user: User,
    tokens: Vec<[u8; 16]>,
}

#[derive(Serialize, Deserialize)]
struct GuildEntry {
    guild: Guild,
    roles: Vec<Role>,
    members: Vec<Member>,
}

/// The entry that an event invalidates.
fn key_of(event: &Event) -> Option<String> {
    if event.topic == SESSION_TOPIC {
        return str::from_utf8(&event.key).ok().map(super::sessions::key);
    }
    let id = u64::from_be_bytes(*event.key.first_chunk()?);
    if changes_user(event) {
        return Some(format!("user:{id}"));
    }
    changes_guild(event).then(|| format!("guild:{id}"))
}

/// Only for the events of earlier releases, whose keys have no traits. Their JSON starts with their type.
fn needs_body(topic: &str, key: &[u8]) -> bool {
    Summary { topic, key }.has(Trait::Message).is_none()
}

fn changes_user(event: &Event) -> bool {
    let by_body = || event.body.starts_with(br#"{"t":"USER_UPDATE""#);
    event.topic == TOKEN_TOPIC || Summary::of(event).has(Trait::Profile).unwrap_or_else(by_body)
}

fn changes_guild(event: &Event) -> bool {
    let by_body = || event.body.starts_with(br#"{"t":"MESSAGE_"#);
    event.topic == TOPIC && !Summary::of(event).has(Trait::Message).unwrap_or_else(by_body)
}

impl Shared {
    pub(in crate::storage) async fn open(
        config: &Redis,
        storage: &Storage,
        host: &Host,
    ) -> Result<Shared, Fault> {
        let unavailable =
            |error| Fault::because("cannot prepare the chat database for Redis", error).and_transient();
        let hk = storage.shards.get(0).hk_min();
        let propose = Op::one(&SECRET, vec![hk.into(), seawall_net::random::hex_id()?.into()]);
        let stored = storage.write_resolved(Batch::new(hk, vec![propose])).await.map_err(unavailable)?;
        let secret = stored.rows.first().and_then(|rows| rows.first()?.text(0).ok());
        let secret =
            secret.ok_or_else(|| Fault::new("the chat database did not return its secret"))?.to_owned();
        let mut from = Vec::new();
        for shard in 0..storage.shards() {
            from.push(storage.position(shard).await.map_err(unavailable)?);
        }
        let installation = u128::from_be_bytes(short_hash(&[b"redis, format 1", secret.as_bytes()])) as u64;
        let name = format!("{}-{installation:016x}", crate::config::NAME);
        let tier =
            RedisTier::open(config, &name, &storage.shards, &from, Invalidation { key_of, needs_body }, host);
        let tier = tier.map_err(|error| Fault::because("cannot use the settings in [chat.redis]", error))?;
        let usable = host.metrics.gauge("cache_redis_up", "Whether the last check of Redis succeeded");
        usable.set(0);
        tier.observe(move |problem| _ = usable.set(problem.is_none().into()));
        Ok(Shared {
            tier,
            tasks: host.tasks.clone(),
            ttl: config.ttl,
            secret,
            floors: from.iter().map(|_| Mutex::default()).collect(),
        })
    }

    /// The keys of the users that a batch changes.
    pub(in crate::storage) fn users_changed_by(batch: &Batch) -> Vec<String> {
        batch.tell.iter().filter(|event| changes_user(event)).filter_map(key_of).collect()
    }

    /// Hides entries before the commit at `at` is acknowledged. If that fails, the change stream invalidates them.
    pub(in crate::storage) async fn hide(&self, shard: u32, keys: Vec<String>, at: Position) {
        for key in keys {
            let (tier, ttl, (done, is_done)) = (self.tier.clone(), self.ttl, oneshot::channel::<()>());
            // In a task, because a write's future must be `Sync` and a call to Redis is not.
            self.tasks.connection("chat-cache-hide", async move {
                tier.put(shard, &key, None, at, ttl).await;
                drop(done);
            });
            _ = is_done.await;
        }
    }

    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        shard: u32,
        key: &str,
        floor: Position,
    ) -> Option<(T, Position)> {
        let (bytes, at) = self.tier.get(shard, key, floor).await?;
        Some((serde_json::from_slice(&bytes).ok()?, at))
    }

    async fn put(&self, shard: u32, key: &str, json: serde_json::Result<Vec<u8>>, at: Position) {
        self.tier.put(shard, key, json.ok().map(Bytes::from), at, self.ttl).await;
    }

    pub(super) fn digest(&self, token_hash: &[u8]) -> [u8; 16] {
        short_hash(&[b"token", self.secret.as_bytes(), token_hash])
    }
}

impl Storage {
    fn shared_users(&self) -> Option<&Shared> {
        self.shared.as_ref().filter(|_| !self.has_regions())
    }

    /// Like [`Storage::user`], through Redis.
    pub async fn shared_user(&self, id: Id) -> Result<Option<User>, StorageError> {
        let Some(shared) = self.shared_users() else { return self.local_user(id).await };
        Ok(self.find_user(shared, id, None).await?.0)
    }

    /// Like [`Storage::user_of_token`], through Redis. Also returns a time at which the result was true.
    pub async fn shared_user_of_token(
        &self,
        token: &str,
    ) -> Result<(Option<(User, [u8; 32])>, Mono), StorageError> {
        let (Some(shared), Some(id)) = (self.shared_users(), token_user(token)) else {
            let now = self.clock.now();
            return Ok((self.local_user_of_token(token).await?, now));
        };
        let hash = token_hash(token);
        let (user, as_of) = self.find_user(shared, id, Some(shared.digest(&hash))).await?;
        Ok((user.map(|user| (user, hash)), as_of))
    }

    /// Finds a user, which must have the token with this digest if there is one.
    async fn find_user(
        &self,
        shared: &Shared,
        id: Id,
        token: Option<[u8; 16]>,
    ) -> Result<(Option<User>, Mono), StorageError> {
        let (shard, key) = (self.shard_of(hk_user(id)), format!("user:{id}"));
        let (now, revocations) = (self.clock.now(), self.revocations.load(Ordering::Acquire));
        let matches = |entry: &UserEntry| token.is_none_or(|token| entry.tokens.contains(&token));
        let known = || shared.floors[shard as usize].lock();
        let floor =
            known().filter(|floor| floor.revocations == revocations && now.since(floor.read_at) < FLOOR_TTL);
        if let Some(floor) = floor
            && let Some((entry, _)) = shared.get::<UserEntry>(shard, &key, floor.at).await
            && matches(&entry)
        {
            self.lookups.count("users", "hit");
            return Ok((Some(entry.user), floor.read_at));
        }
        self.lookups.count("users", "miss");
        let found = self.read(&USER, hk_user(id), vec![id.into()]).await?;
        // Redis trails the store, so a floor that followed every miss would cause the next one.
        if floor.is_none() {
            *known() = Some(Floor { at: found.at, read_at: now, revocations });
        }
        let Some(row) = found.rows.first() else { return Ok((None, now)) };
        let tokens = found.rows.iter().filter_map(|row| row.blob(6).ok()).map(|hash| shared.digest(hash));
        let entry = UserEntry { user: parse_user(row)?, tokens: tokens.collect() };
        shared.put(shard, &key, serde_json::to_vec(&entry), found.at).await;
        Ok((matches(&entry).then_some(entry.user), now))
    }

    pub(in crate::storage) async fn shared_location(&self, channel: Id) -> Option<ChannelLocation> {
        let (shard, key) = (self.shard_of(hk_channel(channel)), format!("channel:{channel}"));
        let found = self.shared.as_ref()?.get(shard, &key, Position(0)).await;
        self.lookups.count("channels", if found.is_some() { "hit" } else { "miss" });
        found.map(|(location, _)| location)
    }

    pub(in crate::storage) async fn share_location(
        &self,
        channel: Id,
        location: ChannelLocation,
        at: Position,
    ) {
        if let Some(shared) = &self.shared {
            let (shard, key) = (self.shard_of(hk_channel(channel)), format!("channel:{channel}"));
            shared.put(shard, &key, serde_json::to_vec(&location), at).await;
        }
    }

    /// A guild without its channels, which name their newest messages, and a position no older than this call.
    pub(in crate::storage) async fn shared_guild(
        &self,
        id: Id,
    ) -> Result<Option<(GuildState, Position)>, StorageError> {
        let Some(shared) = &self.shared else { return Ok(None) };
        let found =
            shared.get::<GuildEntry>(self.shard_of_guild(id), &format!("guild:{id}"), Position(0)).await;
        if let Some((GuildEntry { guild, roles, members }, from)) = found
            && let Some(at) =
                self.unchanged_until((hk_guild(id), id), from, Freshness::Primary, changes_guild).await?
        {
            self.lookups.count("guilds", "hit");
            let roles = roles.into_iter().map(|role| (role.id, role)).collect();
            let members = members.into_iter().map(|member| (member.user.id, member)).collect();
            return Ok(Some((
                GuildState { guild, roles, channels: [].into(), threads: [].into(), members },
                at,
            )));
        }
        self.lookups.count("guilds", "miss");
        Ok(None)
    }

    pub(in crate::storage) async fn share_guild(&self, state: &GuildState, at: Position) {
        let Some(shared) = self.shared.as_ref().filter(|_| state.members.len() <= MEMBERS_MAX) else {
            return;
        };
        let (roles, members) =
            (state.roles.values().cloned().collect(), state.members.values().cloned().collect());
        let json = serde_json::to_vec(&GuildEntry { guild: state.guild.clone(), roles, members });
        let id = state.guild.id;
        shared.put(self.shard_of_guild(id), &format!("guild:{id}"), json, at).await;
    }
}
