//! Deprecated methods of released types. Other deprecated names stay in the module whose path they need.

use std::time::Duration;

use axum::body::Body;
use http::{Method, Response};
use prometheus_client::registry::Registry;
use seawall_policy::Mono;
use seawall_policy::admission::Rejection;

use crate::admission::Admission;
use crate::host::RestartHistory;
use crate::ops::Ops;
use crate::problem::Problem;
use crate::resp::client::{Connection, Pipeline, PipelineError, PipelineReplies};
use crate::routes::Routes;
use crate::tasks::Tasks;
use crate::telemetry::Scope;
use crate::ws;

#[doc(hidden)]
impl Admission {
    #[deprecated = "use `reject`"]
    pub fn refuse(&self, rejection: Rejection, now: Mono) -> Problem {
        self.reject(rejection, now)
    }

    #[deprecated = "use `observe_external_wait`"]
    pub fn observe_beside(&self, wait: Duration) {
        self.observe_external_wait(wait)
    }
}

#[doc(hidden)]
impl RestartHistory {
    #[deprecated = "use `record_restart`"]
    pub fn note(&self, reason: String) {
        self.record_restart(reason)
    }
}

#[doc(hidden)]
impl Ops {
    #[deprecated = "use `handle`"]
    pub fn answer(&self, method: &Method, path: &str) -> Option<Response<Body>> {
        self.handle(method, path)
    }
}

#[doc(hidden)]
impl Pipeline {
    #[deprecated = "use `arg`"]
    pub fn word(&mut self, arg: impl AsRef<[u8]>) -> &mut Pipeline {
        self.arg(arg)
    }
}

#[doc(hidden)]
impl Connection {
    #[deprecated = "use `is_closed`"]
    pub fn is_over(&self) -> bool {
        self.is_closed()
    }

    #[deprecated = "use `send`"]
    pub async fn ask(&self, pipeline: Pipeline) -> Result<PipelineReplies, PipelineError> {
        self.send(pipeline).await
    }
}

#[doc(hidden)]
impl<S: Clone + Send + Sync + 'static> Routes<S> {
    #[deprecated = "use `mismatches`"]
    pub fn misfits(&self, document: &str) -> Vec<String> {
        self.mismatches(document)
    }
}

#[doc(hidden)]
impl Tasks {
    #[deprecated = "use `critical`"]
    pub fn vital(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.critical(name, task)
    }
}

#[doc(hidden)]
impl Scope {
    #[deprecated = "use `attach`"]
    pub fn show(&self, registry: Registry) {
        self.attach(registry)
    }
}

#[doc(hidden)]
impl ws::Decoder {
    #[deprecated = "use `heap_size`"]
    pub fn held(&self) -> usize {
        self.heap_size()
    }
}
