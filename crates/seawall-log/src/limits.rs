//! Size limits of the log.

/// Bytes of one record of a [`Log`](crate::Log): 32 times the largest value the registry takes.
pub const RECORD_BYTES_MAX: usize = 16 << 20;

/// Bytes per log append, headers included. Bounds one write call and its buffer.
pub const APPEND_BYTES_MAX: usize = 64 << 20;

/// Upper bound on the size at which a log segment rolls over. Opening a log reads one segment at a time into
/// memory.
pub const SEGMENT_BYTES_MAX: u64 = 512 << 20;

/// Bytes of a log's newest records cached in memory. Followers read what was written milliseconds ago; at 50
/// MB/s this covers a third of a second.
pub const NEWEST_BYTES_MAX: usize = 16 << 20;
