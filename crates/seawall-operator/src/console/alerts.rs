//! The alerts that fire, are pending or have recently been resolved.

use std::collections::BTreeSet;

use askama::Template;
use axum::response::Response;

use super::overview::Finding;
use super::page::Page;
use super::view::{self, Badge, Tone};
use crate::alerts::{Alert, Severity, Silence, State};

const ALERTS_MAX: usize = 200;

#[derive(Template)]
#[template(path = "alerts.html")]
struct AlertsPage<'a> {
    page: &'a Page,
    alerts: Vec<Alert>,
    silences: Vec<Silence>,
    failures: Vec<Finding>,
}

impl AlertsPage<'_> {
    fn is_silenced(&self, alert: &Alert) -> bool {
        self.silences.iter().any(|silence| silence.matches(alert))
    }

    fn time_left(&self, silence: &Silence) -> String {
        view::age(silence.ends_ms.saturating_sub(self.page.now.0) / 1000)
    }
}

pub(super) fn show(page: &Page) -> Response {
    page.live(
        "Alerts",
        &AlertsPage {
            page,
            alerts: page.console.alerts.list(),
            silences: page.console.alerts.silences(),
            failures: failures(page),
        },
    )
}

/// Rules that cannot be evaluated, and receivers that cannot be notified.
fn failures(page: &Page) -> Vec<Finding> {
    let (status, mut found) = (page.console.alerts.to_json(), Vec::new());
    for (list, kind) in [("failing_rules", "The rule"), ("receivers", "The receiver")] {
        for failed in view::items(&status[list]).filter(|entry| entry["error"].is_string()) {
            let (subject, detail) =
                (format!("{kind} {}", view::text(&failed["name"])), view::text(&failed["error"]).to_owned());
            found.push(Finding {
                badge: Tone::Warn.badge("failing"),
                subject,
                detail,
                path: "alerts".into(),
            });
        }
    }
    found
}

/// Of alerts that differ only in their severity, the most urgent one.
pub(super) fn distinct(page: &Page) -> Vec<Alert> {
    let mut seen = BTreeSet::new();
    let mut alerts = page.console.alerts.list();
    alerts.retain(|alert| seen.insert(alert.labels.with("severity", "")));
    alerts
}

/// The alerts that fire, and what keeps others from firing or being sent.
pub(super) fn findings(page: &Page) -> impl Iterator<Item = Finding> {
    let firing = distinct(page).into_iter().filter(|alert| alert.state == State::Firing);
    let silences = page.console.alerts.silences();
    firing.map(move |alert| finding(alert, &silences)).chain(failures(page))
}

fn finding(alert: Alert, silences: &[Silence]) -> Finding {
    let mark = if silences.iter().any(|silence| silence.matches(&alert)) { " (silenced)" } else { "" };
    Finding { badge: badge(&alert), subject: alert.name, detail: alert.summary + mark, path: "alerts".into() }
}

pub(super) fn badge(alert: &Alert) -> Badge {
    match alert.state {
        State::Firing if alert.severity == Severity::Critical => Tone::Bad.badge("critical"),
        State::Firing => Tone::Warn.badge(alert.severity.as_str()),
        State::Pending => Tone::Plain.badge("pending"),
        State::Resolved => Tone::Good.badge("resolved"),
    }
}
