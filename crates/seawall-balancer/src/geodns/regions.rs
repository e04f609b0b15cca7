//! Derives a region's health and addresses from its pool.

use std::net::IpAddr;

use seawall_proxy::Address;

use super::config::Region;
use super::locations::family_and_bits;
use crate::backend::Health;
use crate::pool::Member;

#[derive(Clone, PartialEq)]
pub(super) struct RegionState {
    pub health: Health,
    pub backends_up: usize,
    pub backends: usize,
    /// What its clients get, by address family: the healthy addresses, or all if none is.
    pub addresses: [Vec<IpAddr>; 2],
    /// By family. A region that has no address of a family is up for it, and its clients use the other one.
    pub is_up: [bool; 2],
}

fn ip(member: &Member) -> Option<IpAddr> {
    if let Address::Ip { addr, .. } = member.backend.address() { Some(addr.ip()) } else { None }
}

fn is_in_service(member: &Member) -> bool {
    !member.backend.is_drained() && member.base_weight() > 0
}

fn is_up(member: &Member) -> bool {
    is_in_service(member) && member.backend.health() == Health::Up
}

impl RegionState {
    /// `previous` supplies the addresses of a region whose backends have all left the registry.
    pub(super) fn observe(
        region: &Region,
        members: &[Member],
        previous: Option<&RegionState>,
    ) -> RegionState {
        let backends_up = members.iter().filter(|member| is_up(member)).count();
        let unchecked = members.iter().filter(|member| member.backend.health() == Health::Unchecked).count();
        let health = match region.backends_min {
            needed if backends_up >= needed => Health::Up,
            needed if backends_up + unchecked >= needed => Health::Unchecked,
            _ => Health::Down,
        };
        let mut all = region.addresses.clone();
        if all.is_empty() {
            let has_primary = members.iter().any(|member| !member.is_backup && is_up(member));
            let listed =
                members.iter().filter(|member| is_in_service(member) && !(member.is_backup && has_primary));
            all.extend(listed.filter_map(ip));
        }
        if all.is_empty() {
            all.extend(previous.into_iter().flat_map(|previous| previous.addresses.concat()));
        }
        all.sort_unstable();
        all.dedup();
        // An address that no backend has, such as a virtual one, is as healthy as its region.
        let is_healthy = |address: &IpAddr| {
            let mut own = members.iter().filter(|member| ip(member) == Some(*address)).peekable();
            health == Health::Up && (own.peek().is_none() || own.any(is_up))
        };
        let [(v4, is_v4_up), (v6, is_v6_up)] = [0, 1].map(|family| {
            let listed = all.iter().copied().filter(|address| family_and_bits(*address).0 == family);
            match listed.partition::<Vec<_>, _>(is_healthy) {
                (healthy, others) if healthy.is_empty() && !others.is_empty() => (others, false),
                (healthy, _) => (healthy, health == Health::Up),
            }
        });
        RegionState {
            health,
            backends_up,
            backends: members.len(),
            addresses: [v4, v6],
            is_up: [is_v4_up, is_v6_up],
        }
    }

    pub(super) fn has_addresses(&self) -> bool {
        self.addresses.iter().any(|family| !family.is_empty())
    }
}
