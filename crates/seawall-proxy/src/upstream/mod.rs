//! Connections to backends, and each worker's pool of them.

pub(crate) mod abort;
pub(crate) mod endpoint;
mod half_open;
mod http1;
mod http2;
mod persistence;
pub(crate) mod pinned;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use seawall_net::tasks::Tasks;
use seawall_net::trace::{TRACEPARENT, TraceParent};
use seawall_policy::deadline::{self, Deadline};
use seawall_policy::{Mono, retry};

use self::endpoint::{Endpoint, Protocol};
use crate::body::{Sink, Source};
use crate::handler::{Failure, Target};
use crate::message::{Request, Response};

/// Idle HTTP/1.1 connections kept per backend and worker.
const IDLE_MAX: usize = 512;

/// The backend's side of one attempt: an HTTP/1.1 connection or an HTTP/2 stream.
pub(crate) trait Upstream {
    fn send_head(&mut self, request: &Request, context: &CallContext) -> io::Result<()>;

    /// The request body.
    fn sink(&mut self) -> &mut dyn Sink;

    /// The next interim or final response head.
    fn poll_head(&mut self, cx: &mut Context<'_>, request: &Request) -> Poll<io::Result<Response>>;

    /// Ready when the response body has arrived or fills the buffer, or with `any` when more of it has arrived.
    fn poll_buffered(&mut self, cx: &mut Context<'_>, any: bool) -> Poll<io::Result<()>>;

    /// The response body.
    fn source(&mut self) -> &mut dyn Source;

    /// Whether the backend may have acted on a request that failed with `error`.
    fn was_reached(&self, error: &io::Error) -> bool;

    /// Whether `error` may only mean that the backend had closed a pooled connection.
    fn may_be_stale(&self, error: &io::Error) -> bool;

    /// Makes dropping it discard what the backend has not received. HTTP/2 cannot, because it shares its connection.
    fn reset_on_close(&self) {}

    /// Whether the backend may still want the request body after its response has ended.
    fn reads_after_response(&self) -> bool;

    /// Called after the whole request was sent.
    fn recycle(self: Box<Self>, pool: &Pool, now: Mono);

    /// Called instead of [`Upstream::recycle`] for a private connection. `None` if it cannot be used again.
    fn keep(self: Box<Self>, now: Mono) -> Option<Box<dyn Reusable>>;
}

/// A private connection between two requests.
pub(crate) trait Reusable {
    /// `None` if it cannot take the request. `can_resend` is as for [`Pool::checkout`].
    fn resume(self: Box<Self>, can_resend: bool, now: Mono) -> Option<Box<dyn Upstream>>;
}

/// Who may use a backend connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sharing {
    Shared,
    /// It may carry a client's login, so it never enters the pool.
    Private,
}

pub(crate) type Connecting = Pin<Box<dyn Future<Output = Result<Box<dyn Upstream>, Failure>>>>;

/// What differs between the attempts of one request.
pub(crate) struct CallContext {
    pub(crate) number: retry::Attempt,
    pub(crate) traceparent: Option<TraceParent>,
    pub(crate) deadline: Option<Mono>,
    pub(crate) now: Mono,
}

impl CallContext {
    fn for_each_field(&self, mut field: impl FnMut(&'static str, &str)) {
        field(retry::HEADER, self.number.header_value());
        if let Some(traceparent) = self.traceparent {
            field(TRACEPARENT, str::from_utf8(&traceparent.encode()).unwrap_or_default());
        }
        if let Some(at) = self.deadline {
            field(deadline::HEADER, &Deadline { at }.header_value(self.now));
        }
    }
}

/// One worker's open connections, by endpoint.
pub(crate) struct Pool {
    tasks: Tasks,
    /// Most recently used last, so that connections beyond the current need expire.
    http1: RefCell<BTreeMap<u64, Vec<http1::Idle>>>,
    http2: RefCell<BTreeMap<u64, Rc<http2::Connections>>>,
}

impl Pool {
    pub(crate) fn new(tasks: Tasks) -> Pool {
        Pool { tasks, http1: RefCell::default(), http2: RefCell::default() }
    }

    /// An open connection, if one is available. `can_resend` says whether the request survives a connection that the
    /// backend is just closing.
    pub(crate) fn checkout(
        &self,
        endpoint: &Arc<Endpoint>,
        can_resend: bool,
        now: Mono,
    ) -> Option<Box<dyn Upstream>> {
        match endpoint.protocol {
            Protocol::Http1 => {
                let mut pools = self.http1.borrow_mut();
                let idle = pools.get_mut(&endpoint.id)?;
                while let Some(mut connection) = idle.pop() {
                    if !connection.is_usable(now) {
                        continue;
                    }
                    if can_resend || connection.is_proven() {
                        return Some(connection.reuse());
                    }
                    // The oldest stays, to show whether the backend closes it. The others would only pile up.
                    if idle.is_empty() {
                        idle.push(connection);
                        break;
                    }
                }
                None
            }
            Protocol::Http2 => self.http2.borrow().get(&endpoint.id)?.checkout(endpoint),
        }
    }

    /// Opens a connection after `delay`. For HTTP/2, one that another request opens meanwhile is shared.
    pub(crate) fn connect(&self, target: &Target, delay: Duration, sharing: Sharing) -> Connecting {
        let (endpoint, timeout, client) =
            (target.endpoint.clone(), target.connect_timeout, target.client.clone());
        let http2 = (endpoint.protocol == Protocol::Http2).then(|| {
            let connections = match sharing {
                Sharing::Shared => self.http2.borrow_mut().entry(endpoint.id).or_default().clone(),
                Sharing::Private => Rc::default(),
            };
            (connections, self.tasks.clone())
        });
        Box::pin(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            match http2 {
                Some((connections, tasks)) => connections.connect(&endpoint, timeout, &tasks).await,
                None => Ok(http1::Client::boxed(
                    endpoint.connect_for(client.as_deref(), timeout).await?,
                    endpoint,
                )),
            }
        })
    }

    fn put(&self, id: u64, connection: http1::Idle) {
        let mut pools = self.http1.borrow_mut();
        let idle = pools.entry(id).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
    }

    /// Closes connections that have expired or that the backend has closed.
    pub(crate) fn sweep(&self, now: Mono) {
        self.http1.borrow_mut().retain(|_, idle| {
            idle.retain_mut(|connection| connection.is_usable(now));
            !idle.is_empty()
        });
        self.http2
            .borrow_mut()
            .retain(|_, connections| connections.sweep(now) || Rc::strong_count(connections) > 1);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.http1.borrow().is_empty() && self.http2.borrow().is_empty()
    }
}
