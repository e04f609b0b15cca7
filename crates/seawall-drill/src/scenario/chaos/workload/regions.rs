//! What the drills of regions measure at the clients: where writes succeed, which were lost, and how long reads take.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use seawall_policy::Mono;
use seawall_rig::hosts::Host;
use tokio::time::sleep;

use super::Workload;
use super::caller::{Caller, TIMEOUT};
use super::history::{History, Operation, Request, State, Stored, Subject, System};
use crate::scenario::DrillError;
use crate::scenario::chaos::record::Span;
use crate::scenario::hosts::api;

const SAMPLES: usize = 15;
/// Until the other region has the items that it is to read.
const REPLICATION: Duration = Duration::from_secs(1);

/// An acknowledged create or delete that the final state lacks.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LostWrite {
    pub(crate) acknowledged: Mono,
    /// Its id now leads to other content.
    pub(crate) is_reused: bool,
}

/// Median response times at one host.
pub(crate) struct Latencies {
    pub(crate) redirect: Duration,
    pub(crate) graph_read: Duration,
    pub(crate) chat_history: Duration,
    pub(crate) link_creation: Duration,
}

impl History {
    /// Also those that a failover was allowed to lose. `None` without a complete final state.
    pub(crate) fn lost_writes(&self) -> Option<Vec<LostWrite>> {
        let state = self.final_state.as_ref().filter(|state| state.error.is_none())?;
        let deletes = self.all_requests().filter(|request| request.operation == Operation::Delete);
        let maybe_deleted = BTreeSet::from_iter(deletes.map(|delete| (delete.system, delete.subject)));
        let mut acknowledged = BTreeMap::new();
        for request in self.all_requests() {
            acknowledged.entry((request.item(), request.operation)).or_insert(request.end);
        }

        let lost = |read: &Request| {
            let undone = match read.state? {
                State::Absent if maybe_deleted.contains(&(read.system, read.subject)) => return None,
                State::Absent | State::Different => Operation::Create,
                State::Present => Operation::Delete,
            };
            let acknowledged = *acknowledged.get(&(Some(read.item()?), undone))?;
            Some(LostWrite { acknowledged, is_reused: read.state == Some(State::Different) })
        };
        Some(state.reads.iter().filter_map(lost).collect())
    }

    /// The stored messages from `load` that an ordinary client got in none of its sessions, summed over the clients.
    pub(crate) fn missed_messages(&self, load: Span) -> Option<usize> {
        let state = self.final_state.as_ref().filter(|state| state.error.is_none())?;
        let mut received: BTreeMap<_, BTreeSet<&Stored>> = BTreeMap::new();
        for session in self.sessions.iter().filter(|session| session.client.is_some()) {
            let messages = session.deliveries.iter().map(|delivery| &delivery.message);
            received.entry(session.client).or_default().extend(messages);
        }

        let creates = self.all_requests().filter(|request| request.operation == Operation::Create);
        let outside = creates.filter(|create| create.start < load.start || create.end + TIMEOUT > load.end);
        let outside = BTreeSet::from_iter(outside.map(|create| (create.system, create.subject)));
        let is_due = |item: &&Stored| {
            matches!(item.system, System::Chat | System::Files)
                && !outside.contains(&(item.system, Some(Subject::Item(item.number))))
        };
        let due = BTreeSet::from_iter(state.listed.iter().filter(is_due));
        (!received.is_empty()).then(|| received.values().map(|got| due.difference(got).count()).sum())
    }
}

impl Workload {
    /// The creates since `since` that `host` has committed to the database, in the order of their ends. The repetition of
    /// an acknowledged one writes nothing, and is left out.
    pub(crate) fn writes_at(&self, host: &str, since: Mono) -> Vec<Span> {
        let history = self.shared.history.lock();
        let mut known = BTreeSet::new();
        let mut writes = Vec::new();
        for create in history.requests.iter().filter(|request| request.operation == Operation::Create) {
            let is_new = create.error.is_none() && known.insert((create.system, &create.id));
            let entry = create.via.as_deref().or(create.resolved.as_deref());
            if is_new && create.system != System::Registry && entry == Some(host) && create.start >= since {
                writes.push(create.span());
            }
        }
        writes
    }

    /// The reads are of new items, which are written where GeoDNS points.
    pub(crate) async fn latencies_at(&self, host: &Host) -> Result<Latencies, DrillError> {
        let shared = &self.shared;
        let access = shared.access.borrow().clone();
        let [mut links, mut graph, mut chat] = [System::Links, System::Graph, System::Chat].map(|system| {
            Caller::new(
                &shared.clock,
                &access,
                system,
                Some(host),
                access.setup.balanced(host, system.service()),
            )
        });

        let new_links = self.create_samples(&mut shared.admin(System::Links)).await?;
        let new_objects = self.create_samples(&mut shared.admin(System::Graph)).await?;
        sleep(REPLICATION).await;
        self.read_samples(&mut graph, &new_objects).await?;
        Ok(Latencies {
            redirect: median(&self.read_samples(&mut links, &new_links).await?),
            graph_read: median(&self.read_samples(&mut graph, &new_objects).await?),
            chat_history: median(&self.read_pages(&mut chat).await?),
            link_creation: median(&self.create_samples(&mut links).await?),
        })
    }

    async fn create_samples(&self, caller: &mut Caller) -> Result<Vec<Request>, DrillError> {
        let mut creates = Vec::new();
        for _ in 0..SAMPLES {
            let number = self.shared.pool(caller.system).next_number();
            creates.push(self.shared.record_other(self.shared.items.create(caller, number).await)?);
        }
        Ok(creates)
    }

    async fn read_samples(
        &self,
        caller: &mut Caller,
        creates: &[Request],
    ) -> Result<Vec<Request>, DrillError> {
        let mut reads = Vec::new();
        for item in creates.iter().filter_map(Request::item) {
            reads.push(self.shared.record_other(self.shared.items.read(caller, &item).await)?);
        }
        Ok(reads)
    }

    async fn read_pages(&self, chat: &mut Caller) -> Result<Vec<Request>, DrillError> {
        let author = self.shared.items.users.author_of(0);
        let path = format!("/api/v10/channels/{}/messages?limit=20", author.channel);
        let mut reads = Vec::new();
        for _ in 0..SAMPLES {
            let read = chat.begin(Operation::Read);
            let response = chat.send(chat.authorised(api::get(&path), &author.chat.secret)).await;
            let page = response.and_then(|response| api::parse(&response));
            reads.push(self.shared.record_other(chat.finish(read, page.map(|_| None)))?);
        }
        Ok(reads)
    }
}

fn median(requests: &[Request]) -> Duration {
    let mut times = Vec::from_iter(requests.iter().map(|request| request.end.since(request.start)));
    times.sort();
    times[times.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::super::history::ReadBack;
    use super::*;

    #[test]
    fn write_is_lost_if_the_final_state_contradicts_it() {
        let request = |operation, state, end| Request {
            operation,
            state,
            end: Mono(end),
            subject: Some(Subject::Item(1)),
            ..Request::default()
        };
        let lost = |at, is_reused| vec![LostWrite { acknowledged: Mono(at), is_reused }];
        let deleted = request(Operation::Delete, Some(State::Absent), 2);
        let maybe_deleted = request(Operation::Delete, None, 2);
        let repeated = request(Operation::Create, Some(State::Present), 2);

        for (second, found, expected) in [
            (&repeated, State::Present, vec![]),
            (&repeated, State::Absent, lost(1, false)),
            (&deleted, State::Absent, vec![]),
            (&deleted, State::Present, lost(2, false)),
            (&deleted, State::Different, lost(1, true)),
            (&maybe_deleted, State::Absent, vec![]),
            (&maybe_deleted, State::Present, vec![]),
        ] {
            let reads = vec![request(Operation::Read, Some(found), 3)];
            let history = History {
                requests: vec![request(Operation::Create, Some(State::Present), 1), second.clone()],
                final_state: Some(ReadBack { reads, ..ReadBack::default() }),
                ..History::default()
            };
            assert_eq!(history.lost_writes(), Some(expected), "{second:?}, {found:?}");
        }
    }
}
