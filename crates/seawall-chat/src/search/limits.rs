//! Limits and intervals of message search.

use std::time::Duration;

/// Bytes buffered before a segment is flushed. Tantivy needs at least 15 MB; 32 MiB holds a few hundred
/// thousand short messages.
pub const WRITER_BYTES_MAX: usize = 32 << 20;
/// Segment merge threads. One, because sending messages has priority over search.
pub const MERGE_THREADS: usize = 1;
/// A segment is rewritten once this share of its messages is deleted. Until then their words stay in its files.
pub const DELETED_RATIO_MAX: f32 = 0.1;
/// Maximum delay before an applied change becomes searchable.
pub const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// An index is idle once it has not been searched for this long.
pub const IDLE_AFTER: Duration = Duration::from_secs(10);
/// How long an idle index keeps changes uncommitted. After a crash they are read from the change stream again.
pub const IDLE_COMMIT_INTERVAL: Duration = Duration::from_secs(10);
/// How long a search waits for an overdue commit, before it uses the previous one. Less than [`SEARCH_TIMEOUT`].
pub const COMMIT_WAIT_MAX: Duration = Duration::from_secs(2);
/// Number of pending changes that forces an earlier commit.
pub const COMMIT_CHANGES: usize = 5000;
/// How often the index saves its cursor, so that the store can trim older changes.
pub const CURSOR_INTERVAL: Duration = Duration::from_secs(10);
/// Messages per read during a build.
pub const PAGE_MAX: u32 = 500;
/// Guilds per read during a build.
pub const GUILDS_MAX: u32 = 500;
/// How long changes accumulate before they are read.
pub const BATCH_DELAY: Duration = Duration::from_millis(200);
/// How often the change stream is polled without a notification.
pub const POLL_INTERVAL: Duration = Duration::from_secs(600);
/// How long a range stays indexed after it has moved away. A process that restarts gets its ranges back sooner.
pub const DROP_DELAY: Duration = Duration::from_secs(10);
/// Delay after the first indexer failure. It doubles up to [`BACKOFF_MAX`].
pub const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Maximum delay. It is long because a rebuild reads every message.
pub const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Concurrent searches in one process. Each takes a thread, typically for a millisecond.
pub const SEARCHES_MAX: usize = 4;
/// How long a search waits for a permit, and how long another process waits for the owner's response.
pub const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a forwarded query. Fits the ids of all threads of a guild, the other lists and the content.
pub const QUERY_BYTES_MAX: usize = 512 << 10;
/// Maximum size of the response, which has up to 25 pairs of ids.
pub const HITS_BYTES_MAX: usize = 64 << 10;

/// Maximum messages per page (Discord).
pub const LIMIT_MAX: usize = 25;
/// Maximum `offset` (Discord). Clients page further back with `max_id`.
pub const OFFSET_MAX: usize = 9975;
/// Maximum characters in `content` (Discord).
pub const CONTENT_MAX: usize = 1024;
/// Maximum ids in `author_id` or `mentions` (Discord).
pub const USERS_MAX: usize = 100;
/// Maximum ids in `channel_id` (Discord).
pub const CHANNELS_MAX: usize = 500;
/// Words are truncated to this many characters, so longer ones match by prefix.
pub const WORD_MAX: usize = 64;
