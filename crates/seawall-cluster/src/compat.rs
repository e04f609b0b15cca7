//! Deprecated methods of released types. Other deprecated names stay in the module whose path they need.

use seawall_policy::{Mono, Wall};

use crate::lease::{Core, Row, Step, TTL};
use crate::pool::{Pool, Selection};

#[doc(hidden)]
impl Core {
    #[deprecated = "use `observe`; this also takes a lease by the wall clock or by its address, so terms can overlap"]
    pub fn look(&mut self, row: Option<Row<'_>>, now: Mono, wall: Wall) -> Step {
        let step = self.observe(row, now);
        let Some(row) = row.filter(|_| step != Step::Ours) else { return step };
        let is_first = !std::mem::replace(&mut self.has_observed, true);
        let is_old = i128::from(wall.0) - i128::from(row.renewed_at.0) > TTL.as_millis().cast_signed();
        if is_old || is_first && row.address == self.address { Step::Take } else { step }
    }
}

#[doc(hidden)]
impl Pool {
    #[deprecated = "use `choose_from`"]
    pub fn in_turn(&self, start: usize, now: Mono) -> Option<(usize, Selection)> {
        self.choose_from(start, now)
    }
}
