//! Fixed limits of the graph: all those that are not set by the configuration or the schema.

use std::time::Duration;

/// Maximum `id2`s in one `assoc_get`.
pub const POINT_QUERY_MAX: usize = 1000;

/// Maximum ids in one multi-get. Redis clients send a few hundred at most.
pub const MULTI_GET_MAX: usize = 10_000;

/// Maximum total data bytes of one multi-get, the same as the store's result limit. Without it, 10,000 of the
/// largest objects would take 5 GB.
pub const MULTI_GET_BYTES_MAX: usize = 16 << 20;

/// Maximum list offset that is sent to the store. The store scans up to the offset, a million rows in 0.1 s,
/// and a read that takes over a second counts as a shard failure.
pub const OFFSET_MAX: u32 = 1_000_000;

/// Maximum associations in one range query, whatever the schema allows (TAO's limit is typically 6,000).
pub const RANGE_MAX: u32 = 6000;

/// Default number of objects or associations in a page.
pub const PAGE_DEFAULT: u32 = 50;

/// Maximum objects in a page of one type.
pub const OBJECT_PAGE_MAX: usize = 1000;

/// Data bytes after which such a page ends.
pub const OBJECT_PAGE_BYTES_MAX: usize = 8 << 20;

/// Edges fetched by the first fill of a list. 99.5 % of lists are shorter than 25 (LinkBench's out-degrees),
/// so one fill nearly always suffices.
pub const HEAD_INITIAL: u32 = 128;

/// Maximum cached edges per list. Of a longer list only the head (the newest edges) is cached.
pub const HEAD_MAX: u32 = RANGE_MAX;

/// Maximum keys in a ticket. Older keys are replaced by one position per shard.
pub const TICKET_KEYS_MAX: usize = 64;

/// How long a ticket entry applies. By then every follower has seen the change (the p99 target is 1 s).
pub const TICKET_TTL: Duration = Duration::from_secs(60);

/// Maximum attempts of a fill whose key keeps changing while it is in flight.
pub const FILL_ATTEMPTS_MAX: u32 = 8;

/// Maximum attempts of a read-modify-write update that conflicts with other writers.
pub const UPDATE_ATTEMPTS_MAX: u32 = 16;

/// Maximum changes read from a change stream at a time.
pub const CHANGE_BATCH_MAX: usize = 1000;

/// Changes that a follower retains for `GRAPH.CHANGES`. An association with an inverse adds four: two lists,
/// each from the changeset and from the change stream. A client that is further behind re-reads what it
/// needs, which is cheaper.
pub const CHANGE_LOG_MAX: usize = 1_024;

/// Maximum length of an idempotency key, in bytes.
pub const KEY_LEN_MAX: usize = 255;

/// Age at which the repair scan treats a cross-shard write as interrupted.
pub const INTENT_AGE: Duration = Duration::from_secs(10);

/// Maximum intents per repair scan.
pub const REPAIR_MAX: usize = 500;

/// Maximum encoded size of an object's fields, in bytes. A store batch holds 1 MiB (`seawall_store::limits`).
pub const OBJECT_DATA_MAX: usize = 512 << 10;

/// Maximum encoded size of an association's fields, in bytes: [`RANGE_MAX`] of them must fit in one store
/// result (16 MiB). TAO's mean is 98 bytes.
pub const EDGE_DATA_MAX: usize = 2 << 10;
