//! The list of the users' services, as a page and as a part of the overview.

use std::cmp::Reverse;

use askama::Template;
use axum::response::Response;

use super::chart::Sparkline;
use super::page::Page;
use super::series::{self, PERIODS, Panel};
use super::view::{self, Badge, Tone};
use crate::inventory::{self, Count, UserService};
use crate::scaling::{Deploy, DeployState};

const ROWS_MAX: usize = 200;

#[derive(Template)]
#[template(path = "services.html")]
pub(super) struct ServiceTable {
    rows: Vec<Row>,
    /// Including those without a row.
    pub(super) total: usize,
}

struct Row {
    name: String,
    path: String,
    badges: Vec<Badge>,
    sparkline: Sparkline,
    /// Requests, errors and latency, each with its title.
    figures: [(&'static str, String); 3],
}

pub(super) fn show(page: &Page) -> Response {
    page.live("Services", &ServiceTable::new(page, &list(page), ROWS_MAX))
}

/// The worst first, and workers after their equals.
pub(super) fn list(page: &Page) -> Vec<UserService> {
    let mut services = inventory::list(&page.console.context.tsdb, &page.console.scaling.apps(), page.now);
    services.sort_by_cached_key(|service| (Reverse(health(service).tone), service.is_worker()));
    services
}

impl ServiceTable {
    pub(super) fn new(page: &Page, services: &[UserService], rows_max: usize) -> ServiceTable {
        let rows = services.iter().take(rows_max).map(|service| Row::new(page, service)).collect();
        ServiceTable { rows, total: services.len() }
    }

    pub(super) fn summary(&self) -> String {
        view::count(self.total, "service")
    }
}

impl Row {
    fn new(page: &Page, service: &UserService) -> Row {
        let panels = series::service_traffic(service);
        let series = &page.console.series;
        let figure =
            |Panel(title, unit, lines): Panel| (title, unit.or_dash(series.value(&lines[0].1, page.now)));
        Row {
            name: service.name.clone(),
            path: path(service),
            badges: badges(service),
            sparkline: Sparkline(series.points(&panels[0].2[0].1, PERIODS[0], page.now)),
            figures: panels.map(figure),
        }
    }
}

/// The path of the service's page, below `/console/`.
pub(super) fn path(service: &UserService) -> String {
    format!("services/{}", view::encoded(&service.name))
}

pub(super) fn health(service: &UserService) -> Badge {
    match service.instances() {
        None => Tone::Unknown.badge("unknown"),
        Some(Count { healthy: 0, .. }) => Tone::Bad.badge("down"),
        Some(Count { healthy, expected }) => {
            let tone = if healthy < expected { Tone::Warn } else { Tone::Good };
            tone.badge(format!("{healthy}/{expected} healthy"))
        }
    }
}

/// Its health; for an application also its release, and its last deploy unless that has succeeded.
pub(super) fn badges(service: &UserService) -> Vec<Badge> {
    let mut badges = vec![health(service)];
    let Some(app) = &service.app else { return badges };

    if app.worker {
        badges.push(Tone::Plain.badge("worker"));
    }
    if app.release > 0 {
        badges.push(Tone::Plain.badge(format!("release {}", app.release)));
    }
    badges.extend(app.deploys.first().filter(|deploy| deploy.state != DeployState::Done).map(deploy_state));
    badges
}

pub(super) fn deploy_state(deploy: &Deploy) -> Badge {
    let tone = match deploy.state {
        DeployState::Done => Tone::Good,
        DeployState::Reverting | DeployState::Reverted => Tone::Warn,
        _ => Tone::Plain,
    };
    tone.badge(format!("{}: {}", deploy.kind.name(), deploy.state.name()))
}
