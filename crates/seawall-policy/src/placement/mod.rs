//! Maps keys to shards and nodes (range sharding, consistent hashing), and picks backends.
//!
//! | to place | use | because |
//! |---|---|---|
//! | data in shards | [`ranges`] of the [`hash`] | a primary-key range can be scanned, split and moved |
//! | owners, caches | a [`ring`] | adding an eleventh member moves only 1/11 of the keys |
//! | the same, with hot keys | a ring with [bounded](ring::Bound) load | a full member is skipped |
//! | the same, with few members | [`rendezvous`] | no table, exact shares, exact weights |
//! | flows | [`maglev`] | equal table entries; a lookup is one read |
//! | existing CRC-32 sharded links | [`ring_crc32`] | data placed by it stays where it is |
//! | shards, by ranges or CRC-32 | [`spread`] | returns hash and shard together |
//! | stateless calls | [`p2c`] | the less busy of two random choices: no shared state, no herding |
//!
//! [`report`] measures how evenly a placement distributes keys and how many move when membership changes.
//! [`compare`] does both for each [`Kind`], including modulo.
//!
//! Every node must compute the same result, so placement depends only on bytes: not on configuration order,
//! pointers, the standard library's unstable hasher, or the platform's math library. Lookups do not allocate
//! unless they return a list.

pub mod hash;
mod kind;
pub mod maglev;
pub mod p2c;
pub mod presets;
pub mod ranges;
pub mod rendezvous;
pub mod report;
pub mod ring;
pub mod ring_crc32;
pub mod spread;

pub use self::kind::{Comparison, KEYS_MAX, Kind, KindError, MEMBERS_MAX, OutOfRange, compare};
