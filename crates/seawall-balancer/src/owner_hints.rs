//! Learns from chat's and the feed's responses which process owns a client's data, so that its next request needs no
//! second hop. A hint that is lost or outdated costs only that hop, and its response corrects the hint.

use std::sync::atomic::{AtomicU32, Ordering};

use seawall_policy::placement::hash;
use seawall_proxy::Request;

/// 4 MiB for each pool. A slot has 16 bits of the key and 16 of the owner's hash.
const SLOTS: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct OwnerHints(Box<[AtomicU32]>);

impl OwnerHints {
    pub(crate) fn new() -> OwnerHints {
        OwnerHints((0..SLOTS).map(|_| AtomicU32::new(0)).collect())
    }

    /// Requests with the same key have the same owner. `None` for an anonymous one.
    pub(crate) fn key(request: &Request) -> Option<u64> {
        let credentials = request.fields.get("authorization").or_else(|| request.fields.get("cookie"))?;
        let parts = [credentials, request.method.as_str().as_bytes(), request.path().as_bytes()];
        Some(parts.into_iter().fold(0, |key: u64, part| key.rotate_left(21) ^ hash::of(part)))
    }

    pub(crate) fn learn(&self, key: u64, owner: u64) {
        self.0[key as usize % SLOTS].store(entry(key, owner), Ordering::Relaxed);
    }

    /// The position of the key's owner among the hashes of the members' addresses.
    pub(crate) fn find(&self, key: u64, mut members: impl Iterator<Item = u64>) -> Option<usize> {
        let known = self.0[key as usize % SLOTS].load(Ordering::Relaxed);
        members.position(|member| entry(key, member) == known)
    }
}

fn entry(key: u64, owner: u64) -> u32 {
    u32::from((key >> 48) as u16) << 16 | u32::from(owner as u16)
}
