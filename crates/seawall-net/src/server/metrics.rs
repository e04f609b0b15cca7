//! Request metrics of an HTTP port: counts by status class, and latency.

use std::time::Duration;

use http::StatusCode;
use prometheus_client::encoding::EncodeLabelSet;

use crate::telemetry::{Counter, Histogram, Scope};

/// A response extension that excludes the request from the latency histogram: long polls.
#[derive(Debug, Clone, Copy)]
pub(super) struct Untimed;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ClassLabel {
    class: &'static str,
}

/// Metric handles, created once per port. The ports of one system share the same series.
#[derive(Clone)]
pub struct RequestMetrics {
    classes: [Counter; 5],
    latency: Histogram,
}

impl RequestMetrics {
    /// Registers the metrics.
    #[must_use]
    pub fn new(scope: &Scope) -> RequestMetrics {
        let requests = scope.counters::<ClassLabel>("http_requests", "HTTP requests, by status class");
        let classes = ["1xx", "2xx", "3xx", "4xx", "5xx"];
        RequestMetrics {
            classes: classes.map(|class| requests.get_or_create(&ClassLabel { class }).clone()),
            latency: scope.seconds(
                "http_request_seconds",
                "Time from request head to response head, excluding long polls",
            ),
        }
    }

    /// Counts a response, with the time until its head unless that says nothing about the server.
    pub fn record(&self, status: StatusCode, elapsed: Option<Duration>) {
        // Only a backend could return a status outside these classes; count it as an error.
        let class = usize::from(status.as_u16() / 100).clamp(1, 5) - 1;
        self.classes[class].inc();
        if let Some(elapsed) = elapsed {
            self.latency.observe(elapsed.as_secs_f64());
        }
    }
}
