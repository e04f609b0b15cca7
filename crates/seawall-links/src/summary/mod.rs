//! Counts and ranks many links, for the overview and for Shlink's and YOURLS's lists.
//!
//! Links and clicks may be in different databases, and tags and owners change, so no sum of clicks is stored: a summary
//! reads the selected links page by page. That can outlast a request. It then goes on, and a retry collects the result.

mod query;
mod recent;
mod scan;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use seawall_net::problem::Problem;
use seawall_net::tasks::Tasks;
use seawall_policy::Mono;
use seawall_policy::deadline::Deadline;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use self::recent::Recent;
use crate::caller::Caller;
use crate::service::Service;

pub(crate) use query::{Detail, Order, Query, Selection, SortKey};
pub(crate) use scan::{Entry, Summary, TAGS_MAX};

/// The code of the error that asks for a retry.
pub(crate) const PENDING: &str = "still_counting";
/// The longest ranking. A scan holds twice as many links.
pub(crate) const RANKED_MAX: usize = 10_000;
/// Scans at a time. Further ones wait.
const RUNNING_MAX: usize = 4;
/// Scans that wait for a retry. One more cancels the oldest.
const PARKED_MAX: usize = 8;
/// How long a scan waits for a retry.
const PARKED_TTL: Duration = Duration::from_secs(30);
const SCAN_TIMEOUT: Duration = Duration::from_secs(120);

type Outcome = oneshot::Receiver<Result<Summary, Problem>>;

/// The scans of this process.
pub struct Summaries {
    tasks: Tasks,
    permits: Semaphore,
    parked: Mutex<VecDeque<Parked>>,
    recent: Recent,
}

struct Parked {
    caller: Caller,
    query: Query,
    since: Mono,
    outcome: Outcome,
}

impl Summaries {
    pub(crate) fn new(tasks: Tasks) -> Summaries {
        Summaries {
            tasks,
            permits: Semaphore::new(RUNNING_MAX),
            parked: Mutex::default(),
            recent: Recent::default(),
        }
    }

    fn park(&self, scan: Parked) {
        let mut parked = self.parked.lock();
        if parked.len() == PARKED_MAX {
            parked.pop_front();
        }
        parked.push_back(scan);
    }

    fn resume(&self, query: &Query, caller: &Caller, now: Mono) -> Option<Outcome> {
        let mut parked = self.parked.lock();
        parked.retain(|scan| now.since(scan.since) < PARKED_TTL);

        let at = parked.iter().position(|scan| scan.caller == *caller && scan.query == *query)?;
        parked.remove(at).map(|scan| scan.outcome)
    }
}

/// Summarises the links that `caller` may see. Fails with [`PENDING`] shortly before `deadline`.
pub(crate) async fn read(
    service: &Arc<Service>,
    query: Query,
    caller: &Caller,
    deadline: Deadline,
) -> Result<Summary, Problem> {
    let now = service.clock.now();
    let resumed = service.summaries.resume(&query, caller, now);
    if let Some(summary) = reuse(service, &query, caller).await {
        return Ok(summary);
    }

    let mut outcome = resumed.unwrap_or_else(|| start(service.clone(), query.clone(), caller.clone()));

    if let Ok(ended) = timeout(deadline.remaining(now) * 4 / 5, &mut outcome).await {
        return ended.map_err(|_| Problem::unavailable("the count was interrupted"))?;
    }

    service.summaries.park(Parked { caller: caller.clone(), query, since: service.clock.now(), outcome });
    Err(Problem::unavailable("the links are still being counted; repeat the request").with_code(PENDING))
}

/// A recent summary, unless one of its links has changed: the caller may have lost access to that.
async fn reuse(service: &Service, query: &Query, caller: &Caller) -> Option<Summary> {
    let summary = service.summaries.recent.get(query, caller, service.clock.now())?;
    for entry in &summary.ranked {
        let link = service.storage.find(&entry.link.id).await.ok()??;
        if link.version != entry.link.version || link.deleted_at.is_some() {
            return None;
        }
    }
    Some(summary)
}

/// Dropping the result cancels the scan.
fn start(service: Arc<Service>, query: Query, caller: Caller) -> Outcome {
    let (mut sender, outcome) = oneshot::channel();
    let tasks = service.summaries.tasks.clone();

    tasks.connection("links-summary", async move {
        let scan = async {
            let _permit = service.summaries.permits.acquire().await;
            scan::run(&service, &query, &caller).await
        };
        let ended = tokio::select! {
            ended = timeout(SCAN_TIMEOUT, scan) => ended,
            () = sender.closed() => return,
        };

        if let Ok(Ok(summary)) = &ended {
            service.summaries.recent.offer(&query, &caller, summary, service.clock.now());
        }

        let message = "there is too much to count; choose a tag or a shorter period";
        drop(sender.send(ended.unwrap_or_else(|_| Err(Problem::deadline_exceeded(message)))));
    });
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn parked_scan_goes_once_to_the_same_caller_and_query() {
        let summaries = Summaries::new(seawall_testkit::host("links").tasks.clone());
        let since = Mono(0);
        let query = Query::default();
        let caller = Caller::default();
        let park = || {
            let (sender, outcome) = oneshot::channel();
            summaries.park(Parked { caller: caller.clone(), query: query.clone(), since, outcome });
            sender
        };

        let _sender = park();
        assert!(
            summaries.resume(&query, &Caller { own_links_only: true, ..Caller::default() }, since).is_none()
        );
        assert!(summaries.resume(&Query { ranked: 1, ..Query::default() }, &caller, since).is_none());
        assert!(summaries.resume(&query, &caller, since).is_some());
        assert!(summaries.resume(&query, &caller, since).is_none());

        let senders: Vec<_> = (0..=PARKED_MAX).map(|_| park()).collect();
        assert!(senders[0].is_closed() && !senders[1].is_closed());
        assert!(summaries.resume(&query, &caller, since + PARKED_TTL).is_none());
    }
}
