//! Follows a Service's EndpointSlices: lists them, then watches from the list's version.
//!
//! Whatever goes wrong, the last list stays in use and the watcher lists again. An outage of the API server must not
//! become an outage of the Service.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_policy::Wall;
use tokio::sync::watch::{Receiver, Sender, channel};
use tokio::time::{sleep, timeout};

use super::api::BODY_MAX;
use super::slices::Slices;
use super::{Api, ApiError, Pod, PodState, Service};
use crate::{Freshness, Instance, Snapshot};

/// The server is asked to end each watch after this time. A quiet Service and a dead connection look the same until
/// then, so a watch that lasts half as long again is abandoned.
const WATCH_PERIOD: Duration = Duration::from_secs(20);
/// The pause between two watches, and after the first failure. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The status for a version that the server no longer has.
const GONE: u16 = 410;

/// Follows the pods that should get the traffic of `service`, until the receivers are dropped or the system stops.
#[must_use]
pub fn watch(api: Arc<Api>, service: Service) -> Receiver<Snapshot> {
    watch_with_period(api, service, WATCH_PERIOD)
}

pub(super) fn watch_with_period(api: Arc<Api>, service: Service, period: Duration) -> Receiver<Snapshot> {
    let (snapshots, receiver) =
        channel(Snapshot { instances: Vec::new().into(), freshness: Freshness::Unknown });
    let tasks = api.host.tasks.clone();
    let watcher = Watcher {
        api,
        service,
        period,
        snapshots: snapshots.clone(),
        confirmed: None,
        pause: PAUSE_MIN,
        last_error: None,
    };

    tasks.clone().connection("kubernetes-watch", async move {
        tokio::select! {
            () = watcher.run() => {}
            () = snapshots.closed() => {}
            _ = tasks.stopping() => {}
        }
    });
    receiver
}

struct Watcher {
    api: Arc<Api>,
    service: Service,
    period: Duration,
    snapshots: Sender<Snapshot>,
    /// When the server last confirmed the list.
    confirmed: Option<Wall>,
    /// The pause after the next failure.
    pause: Duration,
    /// The last error in the log, until a watch ends in order.
    last_error: Option<ApiError>,
}

impl Watcher {
    async fn run(mut self) {
        loop {
            let Err(error) = self.list_and_watch().await;
            if !matches!(error, ApiError::Refused { status: GONE, .. }) {
                self.report(error);
            }

            sleep(self.pause).await;
            self.pause = (self.pause * 2).min(PAUSE_MAX);
        }
    }

    async fn list_and_watch(&mut self) -> Result<Infallible, ApiError> {
        let mut slices = self.api.slices(&self.service).await?;
        if slices.is_empty() && self.confirmed.is_none() {
            tracing::warn!(
                service = self.service.name,
                "no EndpointSlice found; check the Service's name and namespace"
            );
        }

        let limit = self.period + self.period / 2;
        loop {
            self.publish(&slices)?;
            timeout(limit, self.watch_once(&mut slices)).await.map_err(|_| ApiError::timed_out(limit))??;

            if self.last_error.take().is_some() {
                tracing::info!(service = self.service.name, "following the EndpointSlices again");
            }
            self.pause = PAUSE_MIN;
            sleep(PAUSE_MIN).await;
        }
    }

    /// Applies events, one on each line, until the server ends the response.
    async fn watch_once(&mut self, slices: &mut Slices) -> Result<(), ApiError> {
        let path = format!(
            "{}&watch=true&allowWatchBookmarks=true&timeoutSeconds={}&resourceVersion={}",
            self.service.slices_path(self.api.namespace()),
            self.period.as_secs(),
            utf8_percent_encode(&slices.version, NON_ALPHANUMERIC)
        );
        let mut chunks = self.api.open(Method::GET, &path, Bytes::new()).await?.into_data_stream();

        let mut line = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| ApiError::Unreachable(error.to_string()))?;
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                if line.ends_with(b"\n") {
                    slices.apply(&line)?;
                    line.clear();
                }
            }
            if line.len() > BODY_MAX {
                break;
            }
            if chunk.contains(&b'\n') {
                self.publish(slices)?;
            }
        }
        if line.is_empty() { Ok(()) } else { Err(ApiError::Unexpected("WatchEvent")) }
    }

    fn publish(&mut self, slices: &Slices) -> Result<(), ApiError> {
        let pods = slices.pods(self.service.port.as_deref())?;
        self.confirmed = Some(self.api.host.clock.wall());
        self.send(Snapshot { instances: usable(&pods), freshness: Freshness::Fresh });
        Ok(())
    }

    fn report(&mut self, error: ApiError) {
        if let Some(since) = self.confirmed {
            let instances = self.snapshots.borrow().instances.clone();
            self.send(Snapshot { instances, freshness: Freshness::Cached { since } });
        }
        if self.last_error.as_ref() != Some(&error) {
            tracing::warn!(service = self.service.name, %error, "cannot follow the EndpointSlices, keeping the last pods");
        }
        self.last_error = Some(error);
    }

    fn send(&self, snapshot: Snapshot) {
        let has_changed = *self.snapshots.borrow() != snapshot;
        if has_changed {
            self.snapshots.send_replace(snapshot);
        }
    }
}

/// The ready pods. Without any, those that still serve while they terminate, as kube-proxy chooses.
pub(super) fn usable(pods: &[Pod]) -> Arc<[Instance]> {
    let has_ready = pods.iter().any(|pod| pod.state == PodState::Ready);
    let wanted = if has_ready { PodState::Ready } else { PodState::Draining };

    let mut instances: Vec<Instance> = pods.iter().filter(|pod| pod.state == wanted).map(instance).collect();
    instances.sort_by(|a, b| a.id.cmp(&b.id));
    instances.into()
}

fn instance(pod: &Pod) -> Instance {
    let meta = pod.zone.iter().map(|zone| ("zone".to_owned(), zone.clone())).collect();
    Instance { id: pod.addr.to_string(), addr: pod.addr, weight: 1, tags: Vec::new(), meta }
}
