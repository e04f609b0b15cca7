//! Every bound of the store, in one place. None is a promise about speed: each stops one caller, or one
//! slow disk, from taking the memory or the patience of all the others.

use std::time::Duration;

/// Batches committed together at most (design document, write path). One fsync then serves 256 callers.
pub const GROUP_BATCHES_MAX: usize = 256;

/// Bytes of batches committed together at most, so that one COMMIT stays short.
pub const GROUP_BYTES_MAX: usize = 1 << 20;

/// Batches waiting for a shard's writer; one more is rejected as busy. Sixteen full groups.
pub const WRITE_QUEUE_MAX: usize = 4096;

/// Bytes waiting for a shard's writer; what goes beyond is rejected as busy.
pub const WRITE_QUEUE_BYTES_MAX: usize = 32 << 20;

/// Reads waiting for a shard's readers; one more is refused as busy.
pub const READ_QUEUE_MAX: usize = 1024;

/// Reader threads, each with its own connection, per shard. A point read is about 8 µs, so two are
/// enough until the cores are.
pub const READERS: usize = 2;

/// Statements in one batch.
pub const BATCH_OPS_MAX: usize = 1024;

/// Bytes of arguments and events in one batch.
pub const BATCH_BYTES_MAX: usize = GROUP_BYTES_MAX;

/// Events in one batch.
pub const BATCH_EVENTS_MAX: usize = 1024;

/// Bytes of one event: topic, key and body.
pub const EVENT_BYTES_MAX: usize = 256 << 10;

/// Rows one read, or one batch through its RETURNING clauses, may give back.
pub const ROWS_MAX: usize = 10_000;

/// Bytes those rows may take.
pub const ROWS_BYTES_MAX: usize = 16 << 20;

/// How long one read may take, waiting included.
pub const READ_TIME_MAX: Duration = Duration::from_secs(5);

/// How long a reader leaves asks for a position that is not committed yet before it looks again.
pub const BEHIND_PAUSE: Duration = Duration::from_millis(1);

/// The same where each look is a question to a server.
pub const BEHIND_PAUSE_REMOTE: Duration = Duration::from_millis(5);

/// How long such a look may take.
pub const LOOK_TIME_MAX: Duration = Duration::from_secs(1);

/// Virtual-machine steps between two looks at the clock in a running read (about a millisecond).
pub const READ_STEPS: i32 = 10_000;

/// Patience of the store's own small writes: claims, fences and cursors.
pub const CONTROL_TIME_MAX: Duration = Duration::from_secs(5);

/// Shortest wait before asking again for a lock another process holds.
pub const LOCK_RETRY_MIN: Duration = Duration::from_micros(200);

/// Longest such wait. SQLite's own busy handler sleeps up to 100 ms, ten commits of another process.
pub const LOCK_RETRY_MAX: Duration = Duration::from_millis(1);

/// Tries for a lock while a file is being opened: about 6 s, in which another process may be
/// creating or migrating it.
pub const OPEN_TRIES_MAX: u32 = 10_000;

/// How often another process's commits are looked for, and only while someone watches.
pub const WATCH_EVERY: Duration = Duration::from_millis(20);

/// How often old rows are looked for.
pub const HOUSEKEEPING_EVERY: Duration = Duration::from_secs(1);

/// Old rows deleted in one step, so that no caller waits behind a long delete.
pub const HOUSEKEEPING_ROWS_MAX: usize = 2000;

/// The wait after a full step while nobody writes: 200,000 rows a second, and room in between for the
/// writers of other processes.
pub const HOUSEKEEPING_PAUSE: Duration = Duration::from_millis(10);

/// How long an idempotency key is remembered (design document).
pub const IDEMPOTENCY_KEPT: Duration = Duration::from_secs(24 * 3600);

/// How long an event is kept for a registered cursor that has not passed it (design document).
pub const LOG_KEPT_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// How long an event is kept although every registered cursor has passed it, so that a reader without
/// a cursor may be a moment late.
pub const LOG_KEPT_MIN: Duration = Duration::from_secs(60);

/// Reading connections to a server per shard, a thread each. A point read is one round trip, mostly waiting.
pub const READERS_REMOTE: usize = 4;

/// Connections to a server's nearest standby per shard, a thread each.
pub const READERS_STANDBY: usize = 2;

/// Reads waiting for a standby; one more is asked of the primary.
pub const STANDBY_QUEUE_MAX: usize = 16;

/// How long a standby may take for an answer; then the primary is asked. Callers have a second for both.
pub const STANDBY_TIME_MAX: Duration = Duration::from_millis(200);

/// How long standbys are left alone after one gave no answer, or too old a one.
pub const STANDBY_PAUSE: Duration = Duration::from_secs(1);

/// How long a connection to a standby is kept, so that a nearer one that comes back is used again.
pub const STANDBY_KEPT_MAX: Duration = Duration::from_secs(60);

/// Positions remembered of a primary, to tell how far a standby is behind. At one look every [`WATCH_EVERY`] some ten
/// seconds of steady writing.
pub const LOOKS_MAX: usize = 512;

/// How long one host of a server may take to accept a connection, logging in included; then the next is tried.
pub const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

/// How long a server that is starting is waited for when a set is opened.
pub const OPEN_TIME_MAX: Duration = Duration::from_secs(10);

/// How long a registry is waited for when shards are to be spread over several databases for the first time. One that
/// starts together with us takes a second, with an election some more.
pub const REGISTRY_TIME_MAX: Duration = Duration::from_secs(30);

/// The wait before a server that could not be reached is tried again; doubled each time.
pub const CONNECT_PAUSE_MIN: Duration = Duration::from_millis(20);

/// The longest such wait.
pub const CONNECT_PAUSE_MAX: Duration = Duration::from_secs(1);

/// What a group on a server has at least to get done, so that one caller without patience does not break off what
/// the others wait for.
pub const GROUP_TIME_MIN: Duration = Duration::from_secs(1);

/// How long a server lets one statement run, or an idle transaction hold its locks: whatever became of us, others can
/// go on after this. A COMMIT that waits for a standby is no statement to PostgreSQL and is not bounded by it.
pub const STATEMENT_TIME_MAX: Duration = Duration::from_secs(5);

/// Shards a set may have.
pub const SHARDS_MAX: u32 = 1024;

/// Writers answered together for whom the next group waits: with fewer, a sync for each half of them costs little.
pub const GATHER_MIN: usize = 8;

/// How long it waits for them at most, as a part of the time that the last group took.
pub const GATHER_PART: u32 = 4;

/// The same whatever the last group took: it may have waited for a server that was away.
pub const GATHER_TIME_MAX: Duration = Duration::from_millis(2);

/// Prepared statements kept per connection; a system has a few dozen.
pub const STATEMENTS_MAX: usize = 256;

/// Pages of 4 KiB in the write-ahead file after which they are copied to their places: 16 MiB. With SQLite's own 1,000 a
/// shard under load did so at every fifteenth commit, and spent a seventh of its time on it.
pub const CHECKPOINT_PAGES: i64 = 4096;

/// Bytes the write-ahead file may keep after a checkpoint.
pub const WAL_BYTES_KEPT: i64 = 64 << 20;

/// Bytes by which the write-ahead file is lengthened ahead of its use, at most: the next commit waits for them too.
pub const WAL_STEP_MAX: u64 = 4 << 20;

/// Bytes of one record of a [`Log`](crate::log::Log): 32 times the largest value the registry takes.
pub const RECORD_BYTES_MAX: usize = 16 << 20;

/// Bytes added to a log at once, headers included: what one write call and its buffer may take.
pub const APPEND_BYTES_MAX: usize = 64 << 20;

/// Bytes after which a log's segment may have to be full. One is read into memory at a time when a log is
/// opened.
pub const SEGMENT_BYTES_MAX: u64 = 512 << 20;

/// Bytes of a log's newest records kept in memory. Followers ask for what was written milliseconds ago;
/// at 50 MB a second this is the last third of a second.
pub const NEWEST_BYTES_MAX: usize = 16 << 20;

/// Rows that a move copies or compares at a time.
pub const MOVE_ROWS_MAX: usize = 5000;

/// Bytes of such rows; a single row may be larger.
pub const MOVE_BYTES_MAX: usize = 4 << 20;

/// Changes to a table that a shard notes for a move that does not fetch them. One that stays away for longer begins anew.
pub const MOVE_CHANGES_MAX: u64 = 1_000_000;

/// Tries to be the only one who moves a shard.
pub const HOLD_TRIES_MAX: u32 = 100;

/// The wait between two of them.
pub const HOLD_PAUSE: Duration = Duration::from_millis(50);

/// Changes that may wait while a move copies and compares. Each comparison looks at all of them, and would take ever longer while
/// ever more came.
pub const MOVE_BACKLOG_MAX: u64 = 50_000;

/// How long a move waits for a server to take one step.
pub const MOVE_STEP_TIME_MAX: Duration = Duration::from_secs(30);

/// Changes that may be left for the moment in which writers wait: some 100 ms of work.
pub const SWITCH_CHANGES_MAX: u64 = 2000;

/// Steps in which a move catches up with what has changed: as many as all notes take, and half as many again.
pub const CATCH_UP_STEPS_MAX: u64 = 3 * MOVE_CHANGES_MAX / (2 * SWITCH_CHANGES_MAX);

/// So many of them have writers wait, once these were faster than a step that did not.
pub const CATCH_UP_STEPS_HELD: u64 = 20;

/// How long writers may be made to wait for a switch; then they go on where they were, and the move ends.
pub const SWITCH_TIME_MAX: Duration = Duration::from_secs(2);

/// The wait between two looks at what has changed on a server, while little has: so far a file is behind during a soak.
pub const SOAK_PAUSE: Duration = Duration::from_millis(100);

/// Places that a read is asked in. During a switch: the file, the server before the last step, and both again.
pub const READ_PLACES_MAX: u32 = 4;

/// Tries for a switch.
pub const SWITCH_TRIES_MAX: u32 = 100;
