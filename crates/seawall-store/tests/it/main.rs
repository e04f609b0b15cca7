//! Integration tests of the store: behaviour required of every engine (`conformance`), the systems' use cases
//! (`use_cases`), PostgreSQL failures (`postgres`), the `pool`, `pgbouncer`, `standbys`, several
//! `databases`, the `cache`, opening files, group commit and limits, and the effects of concurrent processes, kill -9 and failing disks.

#![expect(clippy::unwrap_used, reason = "tests")]

mod bounds;
mod cache;
mod conformance;
mod databases;
mod disks;
mod failover;
mod files;
mod grouping;
mod history;
mod installation;
mod log;
mod lost_commits;
mod moving;
mod objects;
mod outbox;
mod pgbouncer;
mod pipeline_faults;
mod pipelining;
mod pool;
mod postgres;
mod processes;
mod regions;
mod reshard;
mod rollback;
mod selective;
mod standbys;
mod support;
mod use_cases;
