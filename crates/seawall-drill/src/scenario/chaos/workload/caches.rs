//! Items that are in every host's cache when a fault begins, and are changed at another host while it lasts.
//!
//! They are read at each host's own ports, because a balancer would avoid the faulty one. The reads join the history,
//! where the checker of stale reads finds them. The graph's object is updated, which the history has as the deletion of
//! its first version. The others are deleted.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use http::Method;
use seawall_rig::hosts::Host;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::caller::{Caller, retry, succeeded};
use super::history::{Operation, Request, State, Stored, System};
use super::{Shared, Workload, items};
use crate::graph::client::GraphClient;
use crate::scenario::DrillError;
use crate::scenario::hosts::api;
use crate::scenario::hosts::setup::{GRAPH_PORT, LINKS_PORT, REGISTRY_PORT, RESP_PORT};

const READ_INTERVAL: Duration = Duration::from_millis(300);
/// Short, so that a reader or writer soon tries again.
const TIMEOUT: Duration = Duration::from_secs(2);

/// `None` for a system whose items are not watched.
fn direct(shared: &Shared, system: System, host: &Host) -> Option<Caller> {
    let port = match system {
        System::Registry => REGISTRY_PORT,
        System::Links => LINKS_PORT,
        System::Graph => GRAPH_PORT,
        System::Chat | System::Feed | System::Files => return None,
    };
    let access = shared.access.borrow().clone();
    let endpoint = access.setup.direct(host, port).with_attempt_timeout(TIMEOUT);
    Some(Caller::new(&shared.clock, &access, system, Some(host), endpoint))
}

/// Creates an item in each system. Returns when every host has given a fresh response for those that are watched.
pub(super) async fn create(shared: &Shared) -> Result<Vec<Stored>, DrillError> {
    let access = shared.access.borrow().clone();
    let mut items = Vec::new();
    for create in shared.write_everywhere().await? {
        items.extend(shared.record_other(create)?.item());
    }

    for item in &items {
        for mut caller in access.members.iter().filter_map(|host| direct(shared, item.system, host)) {
            let read = retry(async || succeeded(shared.items.read(&mut caller, item).await)).await?;
            if read.state != Some(State::Present) {
                return Err(DrillError::Unexpected(format!("{read} did not find {item}")));
            }
        }
    }
    Ok(items)
}

/// Dropping it stops the readers.
pub(in crate::scenario::chaos) struct CachedItems {
    shared: Arc<Shared>,
    items: Vec<Stored>,
    _readers: JoinSet<()>,
}

impl CachedItems {
    /// Unless `is_consistent`, the registry is read with `?stale`, and its responses are taken for fresh.
    pub(in crate::scenario::chaos) async fn watch(
        workload: &Workload,
        is_consistent: bool,
    ) -> Result<CachedItems, DrillError> {
        let shared = workload.shared.clone();
        let access = shared.access.borrow().clone();
        let items = create(&shared).await?;

        let mut readers = JoinSet::new();
        for item in &items {
            if item.system != System::Graph {
                shared.pool(item.system).add_readable(item.clone());
            }
            for host in &access.members {
                let caller = || direct(&shared, item.system, host);
                if let Some(caller) = caller() {
                    readers.spawn(poll(shared.clone(), caller, item.clone(), is_consistent));
                }
                if let Some(caller) = caller().filter(|_| item.system == System::Graph) {
                    let client = GraphClient::new(access.setup.direct(host, RESP_PORT));
                    readers.spawn(poll_resp(shared.clone(), caller, client, item.clone()));
                }
            }
        }
        Ok(CachedItems { shared, items, _readers: readers })
    }

    pub(in crate::scenario::chaos) async fn change_at(&self, host: &Host) -> Result<(), DrillError> {
        let shared = &self.shared;
        let changes = self.items.iter().map(async |item| {
            let Some(mut caller) = direct(shared, item.system, host) else { return Ok(()) };
            retry(async || shared.record_other(change(shared, &mut caller, item).await)).await.map(drop)
        });
        try_join_all(changes).await.map(drop)
    }

    /// Deletes the updated object, which the final audit expects to be gone.
    pub(in crate::scenario::chaos) async fn finish(self) -> Result<(), DrillError> {
        let mut caller = self.shared.admin(System::Graph);
        for item in self.items.iter().filter(|item| item.system == System::Graph) {
            retry(async || succeeded(self.shared.items.delete(&mut caller, item).await)).await?;
        }
        Ok(())
    }
}

async fn change(shared: &Shared, caller: &mut Caller, item: &Stored) -> Request {
    if item.system != System::Graph {
        return shared.items.delete(caller, item).await;
    }
    let request = items::begin(caller, Operation::Delete, item);
    let update = api::request(
        Method::PATCH,
        &format!("/v1/objects/{}", item.id),
        &json!({"set": {"name": "updated"}}),
    );
    let result = caller.send(update).await.and_then(|response| api::parse(&response));
    caller.finish(request, result.map(|_| Some(State::Absent)))
}

async fn poll(shared: Arc<Shared>, mut caller: Caller, item: Stored, is_consistent: bool) {
    loop {
        let mut read = if is_consistent || item.system != System::Registry {
            shared.items.read(&mut caller, &item).await
        } else {
            read_stale_key(&mut caller, &item).await
        };
        if item.system == System::Graph && read.state == Some(State::Different) {
            read.state = Some(State::Absent);
        }
        shared.history.lock().other_requests.push(read);
        sleep(READ_INTERVAL).await;
    }
}

async fn read_stale_key(caller: &mut Caller, item: &Stored) -> Request {
    let request = items::begin(caller, Operation::Read, item);
    let found = caller.fetch(api::get(&format!("/v1/kv/drill/{}?stale", item.id))).await;
    Request { is_stale: false, ..caller.finish(request, found.map(|body| body.map(|_| State::Present))) }
}

/// RESP has no mark, so a stale reply must be an error.
async fn poll_resp(shared: Arc<Shared>, mut caller: Caller, mut client: GraphClient, item: Stored) {
    loop {
        let request = items::begin(&mut caller, Operation::Read, &item);
        let reply = client.send_once(&["OBJ.GET", &item.id]).await;
        if reply.and_then(|reply| reply.field("version")?.number()) == Some(1) {
            shared.history.lock().other_requests.push(caller.finish(request, Ok(Some(State::Present))));
        }
        sleep(READ_INTERVAL).await;
    }
}
