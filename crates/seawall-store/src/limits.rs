//! All limits of the store. They are not performance promises: each keeps one caller or one slow disk from
//! exhausting memory or stalling other callers.

use std::time::Duration;

pub use seawall_log::limits::{APPEND_BYTES_MAX, NEWEST_BYTES_MAX, RECORD_BYTES_MAX, SEGMENT_BYTES_MAX};

/// Maximum batches per group commit. One fsync then serves 256 callers.
pub const GROUP_BATCHES_MAX: usize = 256;

/// Maximum bytes per group commit, to keep each COMMIT short.
pub const GROUP_BYTES_MAX: usize = 1 << 20;

/// Batches queued for a shard's writer (16 full groups). Further batches are rejected as busy.
pub const WRITE_QUEUE_MAX: usize = 4096;

/// Bytes queued for a shard's writer. Further batches are rejected as busy.
pub const WRITE_QUEUE_BYTES_MAX: usize = 32 << 20;

/// Reads queued for a shard's readers. Further reads are rejected as busy.
pub const READ_QUEUE_MAX: usize = 1024;

/// Reader threads per SQLite shard, each with its own connection. A point read takes about 8 µs, so two are
/// enough until the CPU is the bottleneck.
pub const READERS: usize = 2;

/// Statements in one batch.
pub const BATCH_OPS_MAX: usize = 1024;

/// Bytes of arguments and events in one batch.
pub const BATCH_BYTES_MAX: usize = GROUP_BYTES_MAX;

/// Events in one batch.
pub const BATCH_EVENTS_MAX: usize = 1024;

/// Bytes of one event: topic, key and body.
pub const EVENT_BYTES_MAX: usize = 256 << 10;

/// Rows returned by one read, or by the RETURNING clauses of one batch.
pub const ROWS_MAX: usize = 10_000;

/// Total bytes of those rows.
pub const ROWS_BYTES_MAX: usize = 16 << 20;

/// Timeout of one read, including time in the queue.
pub const READ_TIME_MAX: Duration = Duration::from_secs(5);

/// How often a reader rechecks reads that wait for an uncommitted position.
pub const BEHIND_PAUSE: Duration = Duration::from_millis(1);

/// The same interval on PostgreSQL, where each check is a query.
pub const BEHIND_PAUSE_REMOTE: Duration = Duration::from_millis(5);

/// Timeout of one query for the newest position.
pub const POLL_TIME_MAX: Duration = Duration::from_secs(1);

/// SQLite virtual machine steps between deadline checks in a running read (about 1 ms).
pub const READ_STEPS: i32 = 10_000;

/// Timeout of the store's own small writes: claims, fences and cursors.
pub const CONTROL_TIME_MAX: Duration = Duration::from_secs(5);

/// Minimum backoff before retrying a lock that another process holds.
pub const LOCK_RETRY_MIN: Duration = Duration::from_micros(200);

/// Maximum lock backoff. SQLite's own busy handler sleeps up to 100 ms, as long as ten commits of another
/// process.
pub const LOCK_RETRY_MAX: Duration = Duration::from_millis(1);

/// Lock attempts while opening a file: about 6 s, during which another process may be creating or migrating
/// it.
pub const OPEN_TRIES_MAX: u32 = 10_000;

/// How often to poll a SQLite file for other processes' commits while there are subscribers. On PostgreSQL,
/// the minimum interval between polls.
pub const WATCH_EVERY: Duration = Duration::from_millis(20);

/// How often an idle PostgreSQL database is polled while its notifications arrive.
pub const HEARTBEAT_EVERY: Duration = Duration::from_millis(500);

/// The same while they do not, as through a pooler.
pub const POLL_EVERY: Duration = Duration::from_millis(250);

/// How long polls stay [`WATCH_EVERY`] apart after one has found events that no notification announced.
pub const FAST_POLL_FOR: Duration = Duration::from_secs(5);

/// How long after a poll has started its result may answer for the database that there are no new events.
pub const POLL_VALID_FOR: Duration = Duration::from_secs(1);

/// How often to check for expired rows.
pub const HOUSEKEEPING_EVERY: Duration = Duration::from_secs(1);

/// The same on PostgreSQL, where each check is a transaction.
pub const HOUSEKEEPING_EVERY_REMOTE: Duration = Duration::from_secs(10);

/// The same for a PostgreSQL shard to which this process has lately written no events or idempotency keys.
pub const HOUSEKEEPING_EVERY_QUIET: Duration = Duration::from_secs(3600);

/// Expired rows deleted per step, so that no caller waits behind a long delete.
pub const HOUSEKEEPING_ROWS_MAX: usize = 2000;

/// A step that takes this long is followed by a rest. An ordinary one takes a few milliseconds.
pub const HOUSEKEEPING_SLOW: Duration = Duration::from_millis(25);

/// The length of that rest. It ends early under heavy writes, so that deletion keeps up with them.
pub const HOUSEKEEPING_REST: Duration = Duration::from_secs(2);

/// Pause after a full step on an idle shard. Allows 200,000 rows per second and leaves gaps for other
/// processes' writers.
pub const HOUSEKEEPING_PAUSE: Duration = Duration::from_millis(10);

/// How long an idempotency key is kept.
pub const IDEMPOTENCY_KEPT: Duration = Duration::from_secs(24 * 3600);

/// How long an event is kept for a registered cursor that has not passed it.
pub const LOG_KEPT_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// How long an event is kept even if every registered cursor has passed it, so that a reader without a cursor
/// can lag briefly.
pub const LOG_KEPT_MIN: Duration = Duration::from_secs(60);

/// The default connection budget of a process for each database: four processes fit PostgreSQL's default
/// `max_connections` of 100.
pub const CONNECTIONS_DEFAULT: usize = 20;

/// The smallest budget: one connection each to read, write, follow changes and open a set.
pub const CONNECTIONS_MIN: usize = 4;

/// Idle pooled connections that are kept for [`CONNECTION_IDLE_MAX`].
pub const IDLE_CONNECTIONS_KEPT: usize = 4;

/// How long those may be idle before they are closed.
pub const CONNECTION_IDLE_MAX: Duration = Duration::from_secs(60);

/// How long further connections may be idle, unless the pool is under load or they lead to another region.
pub const SURPLUS_IDLE_MAX: Duration = Duration::from_secs(5);

/// Shards for which one connection keeps prepared statements and advisory locks, which take server memory.
pub const SCHEMAS_PER_CONNECTION_MAX: usize = 128;

/// Reader threads per PostgreSQL shard. A point read is one round trip, mostly spent waiting.
pub const READERS_REMOTE: usize = 4;

/// Connections to the nearest standby per database, each with a thread.
pub const READERS_STANDBY: usize = 2;

/// Reads queued for a standby. Further reads go to the primary.
pub const STANDBY_QUEUE_MAX: usize = 16;

/// [`READERS_STANDBY`] for a process that has a region, whose standby may serve most of its reads.
pub const READERS_REGION: usize = 4;

/// [`STANDBY_QUEUE_MAX`] for a process that has a region. That many reads take less time than one in another region.
pub const REGION_QUEUE_MAX: usize = 256;

/// How long a read waits for its region's standby to reach a position before it goes to another region.
pub const REGION_READ_WAIT: Duration = Duration::from_millis(30);

/// The same for a read of the change stream. Followers confirm their streams with 300 ms to spare.
pub const REGION_CHANGES_WAIT: Duration = Duration::from_millis(200);

/// Nothing waits for a standby that is this far behind, and another in the region is tried.
pub const REGION_LAG_MAX: Duration = Duration::from_secs(5);

/// Timeout of a standby read, after which it goes to the primary. Callers have one second for both.
pub const STANDBY_TIME_MAX: Duration = Duration::from_millis(200);

/// How long standbys are skipped after one failed to respond or lagged too far.
pub const STANDBY_PAUSE: Duration = Duration::from_secs(1);

/// Maximum age of a standby connection, so that a nearer standby is used again once it recovers.
pub const STANDBY_KEPT_MAX: Duration = Duration::from_secs(60);

/// Samples of the primary's position kept to measure standby lag. At one per [`WATCH_EVERY`], about 10 s of
/// steady writes.
pub const POSITION_SAMPLES_MAX: usize = 512;

/// How long a new primary waits for the processes that used the previous one. A process that has lost a silent
/// host needs up to [`POLL_TIME_MAX`] and [`CONNECT_TIME_MAX`] to find it.
pub const VOUCH_TIME_MAX: Duration = Duration::from_secs(5);

/// Pause between checks during that wait.
pub const VOUCH_PAUSE: Duration = Duration::from_millis(50);

/// How often a process renews its registration in the PostgreSQL shards that it uses.
pub const REGISTRATION_EVERY: Duration = Duration::from_secs(10);

/// How long a registration lasts without renewal. Until then, a promotion waits for a killed process.
pub const REGISTRATION_KEPT: Duration = Duration::from_secs(30);

/// Timeout for connecting and logging in to one host of a server; then the next host is tried.
pub const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

/// How long opening a set waits for a server that is starting.
pub const OPEN_TIME_MAX: Duration = Duration::from_secs(10);

/// How long to wait for a registry when first spreading shards over several databases. A registry that starts
/// with this process takes a second, or a few with an election.
pub const REGISTRY_TIME_MAX: Duration = Duration::from_secs(30);

/// Initial backoff before reconnecting to an unreachable server; doubles on each failure.
pub const CONNECT_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Maximum reconnect backoff. It adds to every outage, and a refused connection costs the server little.
pub const CONNECT_PAUSE_MAX: Duration = Duration::from_millis(200);

/// Minimum time allowed for a group commit on PostgreSQL, so that one caller's short deadline does not abort
/// the whole group.
pub const GROUP_TIME_MIN: Duration = Duration::from_secs(1);

/// How long a transaction may wait for its client before it is ended, so that a host that goes silent frees
/// its locks before its leases run out.
pub const TRANSACTION_IDLE_MAX: Duration = Duration::from_secs(2);

/// Server-side timeout for a statement. PostgreSQL does not apply it to a COMMIT that waits for a standby.
pub const STATEMENT_TIME_MAX: Duration = Duration::from_secs(5);

/// Shards a set may have.
pub const SHARDS_MAX: u32 = 1024;

/// Minimum group size after which the writer waits for the same callers to write again. With fewer callers,
/// one fsync per half of them costs little.
pub const GATHER_MIN: usize = 8;

/// That wait is at most the previous group's duration divided by this.
pub const GATHER_PART: u32 = 4;

/// Upper bound on that wait, because the previous group may have waited for an unreachable server.
pub const GATHER_TIME_MAX: Duration = Duration::from_millis(2);

/// Prepared statements kept per connection and shard; a system has a few dozen.
pub const STATEMENTS_MAX: usize = 256;

/// WAL size that triggers a checkpoint, in 4 KiB pages (16 MiB). With SQLite's default of 1,000, a loaded
/// shard checkpoints on every fifteenth commit and spends a seventh of its time doing so.
pub const CHECKPOINT_PAGES: i64 = 4096;

/// Bytes the write-ahead file may keep after a checkpoint.
pub const WAL_BYTES_KEPT: i64 = 64 << 20;

/// Maximum bytes preallocated for the write-ahead file at a time; the next commit has to wait for them.
pub const WAL_STEP_MAX: u64 = 4 << 20;

/// Rows that a move copies or compares at a time.
pub const MOVE_ROWS_MAX: usize = 5000;

/// Bytes of such rows; a single row may be larger.
pub const MOVE_BYTES_MAX: usize = 4 << 20;

/// Changes per table that a shard records for a stalled move. Beyond this, the move has to start over.
pub const MOVE_CHANGES_MAX: u64 = 1_000_000;

/// Attempts to take a shard's exclusive move lock.
pub const HOLD_TRIES_MAX: u32 = 100;

/// Pause between those attempts.
pub const HOLD_PAUSE: Duration = Duration::from_millis(50);

/// Changes that may be pending while a move copies and verifies. Each comparison reads all of them, so an
/// unbounded backlog would slow it down without limit.
pub const MOVE_BACKLOG_MAX: u64 = 50_000;

/// Timeout of one step of a move on a server.
pub const MOVE_STEP_TIME_MAX: Duration = Duration::from_secs(30);

/// Changes that may be left for the switchover, during which writers are blocked: about 100 ms of work.
pub const SWITCH_CHANGES_MAX: u64 = 2000;

/// Catch-up steps of a move: 1.5 times as many as a full change log needs.
pub const CATCH_UP_STEPS_MAX: u64 = 3 * MOVE_CHANGES_MAX / (2 * SWITCH_CHANGES_MAX);

/// Catch-up steps that block writers, once writers have outpaced a non-blocking step.
pub const CATCH_UP_STEPS_HELD: u64 = 20;

/// How long a switchover may block writers. After that they continue on the source, and the move ends.
pub const SWITCH_TIME_MAX: Duration = Duration::from_secs(2);

/// Polling interval for changes on the server while there are few. The file lags by this much during a soak.
pub const SOAK_PAUSE: Duration = Duration::from_millis(100);

/// Locations tried for one read. During a switchover: the file, the server before the last step, then both
/// again.
pub const READ_LOCATIONS_MAX: u32 = 4;

/// Times that opening a set reads its shards again because a cutover is under way. Each needs up to two.
pub const SURVEYS_MAX: u32 = 6;

/// Switchover attempts.
pub const SWITCH_TRIES_MAX: u32 = 100;

#[doc(hidden)]
#[deprecated = "use `POLL_TIME_MAX`"]
pub const LOOK_TIME_MAX: Duration = POLL_TIME_MAX;

#[doc(hidden)]
#[deprecated = "use `POSITION_SAMPLES_MAX`"]
pub const LOOKS_MAX: usize = POSITION_SAMPLES_MAX;

#[doc(hidden)]
#[deprecated = "use `READ_LOCATIONS_MAX`"]
pub const READ_PLACES_MAX: u32 = READ_LOCATIONS_MAX;
