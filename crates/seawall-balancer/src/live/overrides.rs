//! Drains and weights that an operator has set.
//!
//! They are kept by address, apart from the configuration, so they also hold for a backend that leaves a pool and
//! comes back.

use std::collections::HashMap;
use std::sync::Arc;

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_policy::Mono;
use serde::{Deserialize, Serialize};

use super::api::{Affected, Override};
use crate::config::WEIGHT_MAX;
use crate::pool::{Member, Pool, PoolId};
use crate::table::Table;

pub(super) const FILE: &str = "overrides.json";
const OVERRIDES_MAX: usize = 1_000;

/// Oldest first. Of two weights for one backend the later holds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Overrides(pub(super) Vec<Override>);

/// An operator's request: set or remove one override.
#[derive(Clone)]
pub(super) struct Edit {
    pub(super) address: String,
    pub(super) pool: Option<String>,
    pub(super) kind: EditKind,
}

#[derive(Clone, Copy)]
pub(super) enum EditKind {
    Drain(bool),
    Weight(Option<u32>),
}

fn is_match(address: &str, pool_name: Option<&str>, pool: &Pool, member: &Member) -> bool {
    let is_in_pool = pool_name.is_none_or(
        |wanted| matches!(&pool.id, PoolId::Named(name) | PoolId::Service(name) if name == wanted),
    );
    // A Unix socket's authority has no port and is not its name.
    let is_configured = address.contains(':') && member.endpoint.authority.eq_ignore_ascii_case(address);
    is_in_pool && (is_configured || member.backend.address().to_string() == address)
}

fn members(table: &Table) -> impl Iterator<Item = (&Pool, &Member)> {
    table.pools.iter().flat_map(|pool| pool.members.iter().map(move |member| (&**pool, member)))
}

impl Override {
    fn covers(&self, pool: &Pool, member: &Member) -> bool {
        is_match(&self.address, self.pool.as_deref(), pool, member)
    }
}

impl Edit {
    fn members<'t>(&self, table: &'t Table) -> impl Iterator<Item = (&'t Pool, &'t Member)> {
        members(table).filter(|(pool, member)| is_match(&self.address, self.pool.as_deref(), pool, member))
    }

    /// The current state of the backends that it names.
    pub(super) fn affected(&self, table: &Table) -> Vec<Affected> {
        let view = |(pool, member): (&Pool, &Member)| Affected {
            pool: pool.id.to_string(),
            address: member.backend.address().to_string(),
            drained: member.backend.is_drained(),
            weight: member.base_weight(),
        };
        self.members(table).map(view).collect()
    }

    /// The action and the detail for the audit log.
    pub(super) fn describe(&self) -> (&'static str, String) {
        let pool = self.pool.as_ref().map(|pool| format!(" in pool {pool}")).unwrap_or_default();
        let target = format!("{}{pool}", self.address);
        match self.kind {
            EditKind::Drain(true) => ("drain", target),
            EditKind::Drain(false) => ("undrain", target),
            EditKind::Weight(Some(weight)) => ("weight", format!("{target} set to {weight}")),
            EditKind::Weight(None) => ("weight", format!("{target} reset")),
        }
    }
}

impl Overrides {
    pub(super) fn edit(&mut self, edit: &Edit, table: &Table) -> Result<(), Problem> {
        let Edit { address, pool, kind } = edit;
        let (weight, is_removal) = match *kind {
            EditKind::Drain(is_drained) => (None, !is_drained),
            EditKind::Weight(weight) => (weight, weight.is_none()),
        };
        if weight.is_some_and(|weight| weight > WEIGHT_MAX) {
            return Err(Problem::bad_request(format!("use a weight from 0 to {WEIGHT_MAX}")));
        }
        let is_same_kind = |old: &Override| old.weight.is_none() == matches!(kind, EditKind::Drain(_));
        let count = self.0.len();
        self.0.retain(|old| {
            let is_same_target =
                old.address.eq_ignore_ascii_case(address) && (pool.is_none() || old.pool == *pool);
            !(is_same_kind(old) && is_same_target)
        });
        if is_removal && self.0.len() < count {
            return Ok(());
        }
        if edit.members(table).next().is_none() {
            let place = pool.as_ref().map(|pool| format!(" in a pool or service named {pool}"));
            let place = place.unwrap_or_default();
            return Err(Problem::not_found(format!(
                "no backend {address}{place}; see `seawall balancer backends`"
            )));
        }
        let conflict = |message| Err(Problem::new(StatusCode::CONFLICT, "conflict", message));
        if is_removal {
            let applies =
                |old: &&Override| edit.members(table).any(|(pool, member)| old.covers(pool, member));
            return match self.0.iter().filter(|old| is_same_kind(old)).find(applies) {
                Some(other) => {
                    conflict(format!("this was set as `{other}`; undo it with that address and pool"))
                }
                None => Ok(()),
            };
        }
        if self.0.len() >= OVERRIDES_MAX {
            return conflict(format!("there are {OVERRIDES_MAX} drains and weights; undo some first"));
        }
        self.0.push(Override { address: address.clone(), pool: pool.clone(), weight });
        Ok(())
    }

    /// Sets the state of every backend in `table`. Returns whether a weight changed.
    pub(crate) fn apply(&self, table: &Table, now: Mono) -> bool {
        // Routes outside named pools share a backend's state, so decide for all of them before setting it.
        let mut wanted: HashMap<_, (bool, Option<u32>)> = HashMap::new();
        for entry in &self.0 {
            for (_, member) in members(table).filter(|(pool, member)| entry.covers(pool, member)) {
                let state = wanted.entry(Arc::as_ptr(&member.backend)).or_default();
                *state = (state.0 || entry.weight.is_none(), entry.weight.or(state.1));
            }
        }
        let mut is_reweighted = false;
        for (_, Member { backend, .. }) in members(table) {
            let (is_drained, weight) = wanted.get(&Arc::as_ptr(backend)).copied().unwrap_or_default();
            if backend.is_drained() && !is_drained {
                backend.set_up_since(now);
            }
            is_reweighted |= backend.weight_override() != weight;
            backend.set_drained(is_drained);
            backend.set_weight_override(weight);
        }
        is_reweighted
    }
}
