//! Requests that each depend on one part of a system. Only the measures of named drills read them.

use serde::{Deserialize, Serialize};

use super::Shared;
use super::caller::Caller;
use super::history::{Operation, Request, State, Stored, System};
use crate::load::Failure;
use crate::scenario::hosts::api;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Probe {
    /// For a host name without a route, which the balancer itself rejects.
    Unrouted,
    /// The same item each time. Links and the graph serve it without the database.
    CachedRead,
    /// An id that was never asked for, so that no cache has the response.
    UncachedRead,
}

pub(super) async fn send(shared: &Shared, caller: &mut Caller, probe: Probe, random: u64) -> Request {
    let item = shared.probed.lock().iter().find(|item| item.system == caller.system).cloned();
    match (probe, item) {
        (Probe::CachedRead, Some(item)) => {
            let mut read = shared.items.read(caller, &item).await;
            if read.state.is_some_and(|state| state != State::Present) {
                read.error = Some("acknowledged item not found".to_owned());
            }
            read
        }
        (Probe::UncachedRead, Some(item)) => shared.items.read(caller, &unknown(item, random)).await,
        _ => {
            let request = caller.begin(Operation::Read);
            let result = match caller.fetch(api::get("/")).await {
                Ok(_) | Err(Failure::Status(..500)) => Ok(None),
                Err(failure) => Err(failure),
            };
            caller.finish(request, result)
        }
    }
}

/// A number is kept close to a real id, so that it is well-formed.
fn unknown(item: Stored, random: u64) -> Stored {
    let id = match item.id.parse::<u64>() {
        Ok(id) if item.system != System::Links => (id ^ (random & 0xffff)).to_string(),
        _ => format!("absent-{:08x}", random as u32),
    };
    // A message with a file is read by its id, and any other from a cached page.
    let system = if item.system == System::Chat { System::Files } else { item.system };
    Stored { system, id, number: item.number }
}
