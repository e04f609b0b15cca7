//! The store from outside: what every engine must do (`conformance`), what systems will ask of it (`stories`), what can
//! only go wrong with a server (`postgres`), with its `standbys` or with several (`databases`), what keeps answers close
//! (`cache`), how files are opened, how batches are grouped and bounded, and what several processes, a kill -9 and a failing
//! disk do to it.

#![expect(clippy::unwrap_used, reason = "tests")]

mod bounds;
mod cache;
mod conformance;
mod databases;
mod disks;
mod files;
mod grouping;
mod log;
mod moving;
mod moving_back;
mod postgres;
mod processes;
mod standbys;
mod stories;
mod support;
