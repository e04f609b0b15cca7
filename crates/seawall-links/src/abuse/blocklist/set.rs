//! A set of hosts that stores only their 64-bit hashes: 12 bytes per entry, and usually one cache miss per lookup.
//! With a million entries, one name in 10^13 matches by chance.

use std::net::{IpAddr, Ipv4Addr};

use seawall_policy::placement::hash;

const EMPTY: u64 = 0;

/// An open-addressing table with linear probing. At least a third of it is empty, so every probe ends.
pub(super) struct HostSet {
    slots: Box<[u64]>,
    len: usize,
}

/// `name` is canonical.
pub(super) fn name_key(name: &[u8]) -> u64 {
    hash::of(name).max(EMPTY + 1)
}

/// An IPv4 address has the same key in its IPv6 form.
pub(super) fn address_key(address: IpAddr) -> u64 {
    match address {
        IpAddr::V4(v4) => name_key(&v4.to_ipv6_mapped().octets()),
        IpAddr::V6(v6) => name_key(&v6.octets()),
    }
}

impl HostSet {
    pub(super) fn new(keys: &[u64]) -> HostSet {
        let mut set = HostSet { slots: vec![EMPTY; keys.len() * 3 / 2 + 1].into(), len: 0 };
        for &key in keys {
            let slot = set.slot(key);
            set.len += usize::from(std::mem::replace(&mut set.slots[slot], key) == EMPTY);
        }
        set
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Whether the set has the host of a normalised URL, or a domain above it.
    pub(super) fn covers(&self, host: &[u8]) -> bool {
        let contains = |key| self.slots[self.slot(key)] == key;
        if let Some(address) = address(host) {
            return contains(address_key(address));
        }
        let parents =
            host.iter().enumerate().filter(|(_, byte)| **byte == b'.').map(|(at, _)| &host[at + 1..]);
        std::iter::once(host).chain(parents).any(|name| contains(name_key(name)))
    }

    /// The slot that has `key`, or the empty one where it belongs.
    fn slot(&self, key: u64) -> usize {
        let mut slot = ((u128::from(key) * self.slots.len() as u128) >> 64) as usize;
        while self.slots[slot] != key && self.slots[slot] != EMPTY {
            slot = if slot + 1 == self.slots.len() { 0 } else { slot + 1 };
        }
        slot
    }
}

fn address(host: &[u8]) -> Option<IpAddr> {
    match host {
        [b'[', v6 @ .., b']'] => str::from_utf8(v6).ok()?.parse().ok(),
        [.., last] if last.is_ascii_digit() => {
            str::from_utf8(host).ok()?.parse::<Ipv4Addr>().ok().map(Into::into)
        }
        _ => None,
    }
}

/// The host of a normalised URL, without trailing dots. Such a URL has a path and no user name.
pub(super) fn host_of(url: &[u8]) -> &[u8] {
    let authority = url.splitn(4, |byte| *byte == b'/').nth(2).unwrap_or_default();
    let mut host = match authority.iter().rposition(|byte| matches!(byte, b':' | b']')) {
        Some(at) if authority[at] == b':' => &authority[..at],
        _ => authority,
    };
    while let [rest @ .., b'.'] = host {
        host = rest;
    }
    host
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn million_entries_take_twelve_megabytes_and_match_nothing_else() {
        let key = |n: u32| name_key(&n.to_le_bytes());
        let set = HostSet::new(&(0..1_000_000).chain([7]).map(key).collect::<Vec<_>>());
        assert_eq!((set.len(), size_of_val(&*set.slots) / 1_000_000), (1_000_000, 12));
        for n in (0..2_000_000).step_by(101) {
            assert_eq!(set.slots[set.slot(key(n))] == key(n), n < 1_000_000);
        }
        assert!(!HostSet::new(&[]).covers(b"example.org"));
    }
}
