//! One of the users' services: its traffic, error budget and alerts, and an application's instances and deploys.

use askama::Template;
use axum::response::Response;
use percent_encoding::percent_decode_str;
use seawall_net::problem::Problem;

use super::budget::{self, Budget};
use super::chart::Chart;
use super::page::Page;
use super::series::{self, Panel};
use super::services::{self, deploy_state};
use super::view::{self, Badge, Tone, Unit};
use crate::alerts::Alert;
use crate::inventory::UserService;
use crate::scaling::{AppInstance, AppStatus, InstanceState};
use crate::tsdb::Labels;

const ROWS_MAX: usize = 200;
/// An alert belongs to the service that one of these labels names.
const SERVICE_LABELS: [&str; 5] = ["pool", "service", "app", "group", "job"];

#[derive(Template)]
#[template(path = "service_page.html")]
struct ServicePage<'a> {
    page: &'a Page,
    badges: Vec<Badge>,
    alerts: Vec<Alert>,
    charts: Vec<Chart>,
    budget: Option<Budget>,
    application: Option<AppStatus>,
}

pub(super) fn show(page: &Page) -> Response {
    let segment = page.head.uri.path().strip_prefix("/console/services/").unwrap_or_default();
    let Some(service) = find(page, &percent_decode_str(segment).decode_utf8_lossy()) else {
        return page.error(&Problem::not_found("there is no such service"));
    };

    let console = &page.console;
    let chart = |panel: &Panel| console.series.chart(panel, page.period(), page.now);
    let content = ServicePage {
        page,
        badges: services::badges(&service),
        alerts: super::alerts::distinct(page).into_iter().filter(|alert| is_about(alert, &service)).collect(),
        charts: panels(&service).iter().map(chart).collect(),
        budget: Budget::read(&console.context.tsdb, &service, page.now),
        application: service.app,
    };
    page.live(&format!("Service: {}", service.name), &content)
}

/// A pool that no balancer reports now keeps its page, because its charts matter most while the balancers are down.
fn find(page: &Page, name: &str) -> Option<UserService> {
    let named = services::list(page).into_iter().filter(|service| service.is_named(name));
    if let Some(service) = named.max_by_key(|service| service.name == name) {
        return Some(service);
    }

    budget::first_sample(&page.console.context.tsdb, name, page.now)?;
    Some(UserService { name: name.to_owned(), ..UserService::default() })
}

fn panels(service: &UserService) -> Vec<Panel> {
    if service.is_worker() {
        let app = Labels::new([("app", service.name.as_str())]);
        let healthy = format!("max(seawall_operator_app_healthy_instances{app})");
        return vec![Panel("Healthy instances", Unit::Count, vec![("", healthy)])];
    }

    let healthy = format!("max({})", service.series("healthy_backends"));
    let mut panels = Vec::from(series::service_traffic(service));
    panels.push(Panel("Healthy backends", Unit::Count, vec![("", healthy)]));
    panels
}

fn is_about(alert: &Alert, service: &UserService) -> bool {
    SERVICE_LABELS.iter().filter_map(|key| alert.labels.get(key)).any(|name| service.is_named(name))
}

fn instance_state(instance: &AppInstance) -> Badge {
    let tone = match instance.state {
        InstanceState::Healthy => Tone::Good,
        InstanceState::Starting | InstanceState::Draining => Tone::Plain,
        InstanceState::Unhealthy | InstanceState::Hung => Tone::Bad,
    };
    tone.badge(instance.state.name())
}
