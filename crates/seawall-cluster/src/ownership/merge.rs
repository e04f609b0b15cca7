//! Combines the databases' layouts into one view.
//!
//! All members must take a range's owner from the same layout. Each states in the first layout the division that it
//! *proposes* and the one that it has *adopted*. While the proposals differ, as beside release 0.2.0 or during the move
//! of a shard, they adopt [`UNDIVIDED`]. A member stops serving the affected ranges before it adopts another division,
//! and begins no range until all members have adopted it.

use std::sync::Arc;

use seawall_policy::Mono;

use super::databases::{Databases, FIRST, UNDIVIDED};
use super::layout::Layout;
use super::view::Slot;
use super::{Member, Range, View};

/// What this process last read in one database.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) layout: Layout,
    /// As this process may use them, and with the leader of a release without ranges.
    pub(super) members: Vec<Arc<Member>>,
    /// This process, while it has a lease there.
    pub(super) own: Option<Arc<Member>>,
    pub(super) is_isolated: bool,
    pub(super) current_until: Mono,
}

/// The state of this process when it has read a layout.
pub(super) struct Merge<'a> {
    pub(super) databases: &'a Databases,
    /// The one that was read.
    pub(super) database: usize,
    pub(super) holder: &'a str,
    pub(super) has_resigned: bool,
    pub(super) is_clock_checked: bool,
    pub(super) now: Mono,
}

impl Merge<'_> {
    /// Updates `view` from [`View::observed`], and returns whether that changed what subscribers see.
    pub(super) fn apply(&self, view: &mut View) -> bool {
        let proposed = self.databases.division;
        let is_unanimous = view.observed[FIRST].members.iter().all(|m| m.proposed_division == proposed);
        let target = if is_unanimous { proposed } else { UNDIVIDED };

        let mut affected = Range::all().filter(|range| self.databases.of_range(*range) != FIRST);
        // Only the first database's loop publishes the adoption.
        if self.database == FIRST
            && affected.all(|range| matches!(view.ranges[range.index()].slot, Slot::Idle))
        {
            view.division = target;
        }

        let has_other_members = self.merge_members(view);
        self.merge_ranges(view, target) || has_other_members
    }

    /// A database that is away may list processes that have ended since.
    fn merge_members(&self, view: &mut View) -> bool {
        let mut members: Vec<Arc<Member>> = Vec::new();
        for (database, observed) in view.observed.iter().enumerate() {
            if database == self.database || self.now < observed.current_until {
                let is_new =
                    |member: &&Arc<Member>| members.iter().all(|known| known.number != member.number);
                members.extend(Vec::from_iter(observed.members.iter().filter(is_new).cloned()));
            }
        }
        let own = view.observed.iter().find_map(|observed| observed.own.clone());

        let is_modified = view.members != members || view.own != own;
        view.members = members;
        view.own = own;
        is_modified
    }

    fn merge_ranges(&self, view: &mut View, target: u64) -> bool {
        let is_agreed = view.observed[FIRST].members.iter().all(|m| m.adopted_division == view.division);
        let mut is_modified = false;
        for (range, state) in Range::all().zip(&mut view.ranges) {
            let stored_in = self.databases.of_range(range);
            let database = if view.division == UNDIVIDED { FIRST } else { stored_in };
            let Observed { layout, members, own, .. } = &*view.observed[database];
            let number = layout.owner(range);
            let owner =
                members.iter().find(|m| m.number == number && (own.is_some() || m.holder != self.holder));

            let is_moving = layout.is_moving(range) || stored_in != FIRST && view.division != target;
            let is_assigned = own.as_ref().is_some_and(|own| own.number == number) && !is_moving;
            let is_kept = state.is_wanted && state.database == database;
            let is_wanted =
                is_assigned && !self.has_resigned && (is_kept || is_agreed && self.is_clock_checked);

            is_modified |= state.owner.as_ref().map(|known| known.number) != owner.map(|owner| owner.number)
                || (state.is_moving, state.is_wanted) != (is_moving, is_wanted);
            state.owner = owner.cloned();
            state.database = database;
            state.is_moving = is_moving;
            state.is_wanted = is_wanted;
        }
        is_modified
    }
}
