//! Fixtures for this module's unit tests.

use seawall_store::{Files, Options};
use tempfile::{TempDir, tempdir};

use super::buffer::{Buffers, Redirect};
use super::store::Tables;
use super::{SCHEMA, SET};

pub(super) fn tables() -> (TempDir, Tables) {
    let (data, clock) = (tempdir().expect("a directory"), seawall_testkit::host("links").clock);
    let options =
        Options { data: data.path().into(), clock: clock.clone(), seed: 1, plants: Default::default() };
    (data, Tables { set: Files::new(options).open(SET, 1, SCHEMA).expect("a new store"), clock })
}

pub(super) fn push(buffers: &Buffers, code: &str) {
    let (address, user_agent) = ([192, 0, 2, 1].into(), b"Mozilla/5.0");
    assert!(buffers.push(&Redirect {
        code,
        domain: None,
        hour: 0,
        part: 0,
        address,
        user_agent,
        referrer: b"",
        country: None
    }));
}
