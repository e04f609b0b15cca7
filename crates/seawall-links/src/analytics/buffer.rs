//! Holds clicks between the redirect and the journal: bounded buffers, of which each thread prefers one.

use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::agent::Agent;
use super::click::Click;
use super::referrer;

/// Shared among the buffers; about a million clicks. They fill up only while the store is unavailable.
const BYTES_MAX: usize = 32 << 20;
/// Each buffer holds at least a second of what one core can serve. That limits their number, so threads may share one.
const BUFFER_BYTES_MIN: usize = 4 << 20;
/// Classified user agents that each thread remembers.
const AGENTS: usize = 4096;

/// One redirect, before anything is removed from it.
pub(super) struct Redirect<'a> {
    pub(super) code: &'a str,
    pub(super) domain: Option<&'a str>,
    pub(super) hour: u32,
    pub(super) part: u16,
    pub(super) address: IpAddr,
    pub(super) user_agent: &'a [u8],
    pub(super) referrer: &'a [u8],
    pub(super) country: Option<[u8; 2]>,
}

pub(super) struct Buffers {
    all: Box<[Slot]>,
    bytes_max: usize,
}

/// Aligned so that no two threads write to one cache line.
#[repr(align(128))]
struct Slot(Mutex<Buffer>);

struct Buffer {
    records: Vec<u8>,
    /// By the hash of the user agent.
    agents: Box<[(u64, Agent)]>,
}

impl Buffers {
    pub(super) fn new(threads: usize) -> Buffers {
        let new = |_| {
            Slot(Mutex::new(Buffer { records: Vec::new(), agents: vec![Default::default(); AGENTS].into() }))
        };
        let all: Box<[Slot]> = (0..threads.clamp(1, BYTES_MAX / BUFFER_BYTES_MIN)).map(new).collect();
        Buffers { bytes_max: BYTES_MAX / all.len(), all }
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn are_empty(&self) -> bool {
        (0..self.len()).all(|index| self.lock(index).records.is_empty())
    }

    /// Returns false if all buffers are full.
    pub(super) fn push(&self, redirect: &Redirect<'_>) -> bool {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static THREAD: usize = THREADS.fetch_add(1, Ordering::Relaxed));
        // Under a light load one thread serves most requests, and needs the others' buffers during an outage.
        let own = THREAD.with(|thread| *thread);
        let mut buffers = (own..own + self.len()).map(|index| self.lock(index % self.len()));
        let Some(mut buffer) = buffers.find(|buffer| buffer.records.len() < self.bytes_max) else {
            return false;
        };

        let hash = xxh3_64(redirect.user_agent);
        let known = &mut buffer.agents[hash as usize % AGENTS];
        if known.0 != hash {
            *known = (hash, Agent::of(redirect.user_agent));
        }
        let click = Click {
            hour: redirect.hour,
            part: redirect.part,
            agent: known.1,
            country: redirect.country.unwrap_or_default(),
            link: redirect.code.as_bytes(),
            referrer: referrer::host(redirect.referrer),
        };
        let address = match redirect.address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        let visitor = xxh3_64_with_seed(&address.octets(), hash);
        click.write(&visitor.to_le_bytes(), redirect.domain, &mut buffer.records);
        true
    }

    /// Exchanges a buffer's records for `empty`. Its memory is reused, so that `push` need not allocate.
    pub(super) fn swap(&self, index: usize, empty: &mut Vec<u8>) {
        empty.shrink_to(BUFFER_BYTES_MIN);
        std::mem::swap(&mut self.lock(index).records, empty);
    }

    fn lock(&self, index: usize) -> MutexGuard<'_, Buffer> {
        self.all[index].0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::super::click::unsalted;
    use super::*;

    #[test]
    fn full_buffer_refuses_clicks_and_keeps_the_earlier_ones() {
        let buffers = Buffers { bytes_max: 1000, ..Buffers::new(1) };
        let redirect = Redirect {
            code: "abc",
            domain: Some("s.example"),
            hour: 7,
            part: 2,
            address: [192, 0, 2, 1].into(),
            user_agent: b"curl/8.5.0",
            referrer: b"https://Example.org/a",
            country: Some(*b"DE"),
        };
        let accepted = (0..100).filter(|_| buffers.push(&redirect)).count();
        let many = Buffers { bytes_max: 1000, ..Buffers::new(128) };
        assert_eq!((0..1000).filter(|_| many.push(&redirect)).count(), 8 * accepted, "one thread fills all");

        let mut records = Vec::new();
        buffers.swap(0, &mut records);
        let (agent, link, referrer) = (Agent::of(b"curl/8.5.0"), b"abc@s.example", b"example.org");
        let clicks: Vec<_> = unsalted(&records).map(|(_, click)| click).collect();
        assert_eq!(
            clicks,
            vec![Click { hour: 7, part: 2, agent, country: *b"DE", link, referrer }; accepted]
        );
        assert!((1..100).contains(&accepted) && buffers.push(&redirect));
    }
}
