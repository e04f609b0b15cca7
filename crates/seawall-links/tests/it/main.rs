//! Integration tests of the link service over real sockets, and of its fast path without them.

#![expect(clippy::unwrap_used, reason = "tests")]

mod abuse;
mod access;
mod administer;
mod analytics;
mod analytics_store;
mod client;
mod codes;
mod compat;
mod edge;
mod editing;
mod fast_path;
mod geo;
mod import;
mod import_files;
mod import_page;
mod invalid_input;
mod keys;
mod limits;
mod links;
mod login;
mod lost_commits;
mod notifications;
mod overview;
mod ownership;
mod pages;
mod restarts;
mod round_trips;
mod search;
mod search_index;
mod site;
mod store_failures;
mod support;
mod text;
mod visits;
