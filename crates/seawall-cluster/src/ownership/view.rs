//! What this process knows of the members and the ranges.

use std::sync::Arc;

use serde_json::{Value, json};

use super::databases::UNDIVIDED;
use super::merge::Observed;
use super::{Member, RANGES, Range, Term};

/// The members, the owner of each range, and this process's terms.
#[derive(Clone)]
pub struct View {
    pub(super) own: Option<Arc<Member>>,
    pub(super) members: Vec<Arc<Member>>,
    pub(super) ranges: Vec<RangeState>,
    /// One for each database.
    pub(super) observed: Vec<Arc<Observed>>,
    /// The division of the ranges among the databases that this process has adopted.
    pub(super) division: u64,
}

#[derive(Clone, Default)]
pub(super) struct RangeState {
    pub(super) owner: Option<Arc<Member>>,
    /// The database whose layout decides it.
    pub(super) database: usize,
    pub(super) is_moving: bool,
    /// This process owns the range and is to keep it.
    pub(super) is_wanted: bool,
    pub(super) slot: Slot,
}

/// What this process does with a range. It may release the range only while that is nothing.
#[derive(Clone, Default)]
pub(super) enum Slot {
    #[default]
    Idle,
    Starting,
    Active(Arc<Term>),
}

impl View {
    pub(super) fn new() -> View {
        View {
            own: None,
            members: Vec::new(),
            ranges: vec![RangeState::default(); RANGES],
            observed: vec![Arc::default()],
            division: UNDIVIDED,
        }
    }

    /// This process, while it is a member.
    #[must_use]
    pub fn own(&self) -> Option<&Arc<Member>> {
        self.own.as_ref()
    }

    /// All members, including this process and those without ranges.
    #[must_use]
    pub fn members(&self) -> &[Arc<Member>] {
        &self.members
    }

    /// All members except this process.
    pub fn others(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.members.iter().filter(|member| !self.is_own(member))
    }

    /// Whether `member` is this process.
    #[must_use]
    pub fn is_own(&self, member: &Member) -> bool {
        self.own.as_ref().is_some_and(|own| own.holder == member.holder)
    }

    /// Whether `member` is still one.
    #[must_use]
    pub fn contains(&self, member: &Member) -> bool {
        self.members.iter().any(|known| known.number == member.number && known.holder == member.holder)
    }

    /// The owner of a range, which may be this process.
    #[must_use]
    pub fn owner(&self, range: Range) -> Option<&Arc<Member>> {
        self.ranges[range.index()].owner.as_ref()
    }

    /// The owner of a range, if that is another process.
    #[must_use]
    pub fn remote_owner(&self, range: Range) -> Option<&Arc<Member>> {
        self.owner(range).filter(|owner| !self.is_own(owner))
    }

    /// This process's term for a range, also while its lease has lapsed.
    #[must_use]
    pub fn term(&self, range: Range) -> Option<&Arc<Term>> {
        match &self.ranges[range.index()].slot {
            Slot::Active(term) if !term.has_ended() => Some(term),
            _ => None,
        }
    }

    /// All of this process's terms, in hash order.
    pub fn terms(&self) -> impl Iterator<Item = &Arc<Term>> {
        Range::all().filter_map(|range| self.term(range))
    }

    /// Whether every range has an owner and none is about to move or to be claimed here.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_settled = |(range, state): (Range, &RangeState)| {
            let is_own = state.owner.as_ref().map(|owner| self.is_own(owner));
            !state.is_moving && is_own == Some(self.term(range).is_some())
        };
        Range::all().zip(&self.ranges).all(is_settled)
    }

    /// The body of `GET /-/ownership`.
    #[must_use]
    pub fn report(&self) -> Value {
        let describe = |member: &Arc<Member>| {
            let is_owner =
                |range: &Range| self.owner(*range).is_some_and(|owner| owner.number == member.number);
            let is_unreachable = |other: &&Arc<Member>| member.unreachable.contains(&other.number);
            json!({
                "address": member.addr(0),
                "region": member.region,
                "is_self": self.is_own(member),
                "is_healthy": member.is_healthy || member.is_single_leader(),
                "is_lossy": member.is_lossy,
                "cannot_reach": Vec::from_iter(self.members.iter().filter(is_unreachable).map(|other| other.addr(0))),
                "ranges": Vec::from_iter(Range::all().filter(is_owner).map(Range::index)),
            })
        };
        json!({ "is_settled": self.is_settled(), "members": Vec::from_iter(self.members.iter().map(describe)) })
    }
}
