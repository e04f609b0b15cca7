//! The first page: what is wrong, the users' services, the topology, each system's traffic, and the hosts.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use askama::Template;
use axum::response::Response;

use super::chart::{Chart, Sparkline};
use super::diagram::{Diagram, RouteTables};
use super::page::Page;
use super::series::{self, PERIODS, Panel};
use super::services::{self, ServiceTable};
use super::view::{self, Badge, Tone};
use super::{alerts, health, topology};
use crate::collect::{Health, Instance};
use crate::health::Assessment;
use crate::inventory::UserService;

/// Further problems are only counted; the Health and Alerts pages show them all.
const PROBLEMS_MAX: usize = 8;
/// The Services page shows the others.
const SERVICES_MAX: usize = 10;

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview<'a> {
    page: &'a Page,
    problems: Vec<Finding>,
    services: ServiceTable,
    topology: Diagram,
    systems: Vec<System>,
    /// Those of the balancers.
    charts: Vec<Chart>,
    hosts: Vec<HostCard<'a>>,
}

/// Something that needs attention.
pub(super) struct Finding {
    pub(super) badge: Badge,
    pub(super) subject: String,
    pub(super) detail: String,
    /// Below `/console/`.
    pub(super) path: String,
}

struct System {
    name: &'static str,
    sparkline: Sparkline,
    /// Requests, errors and latency.
    figures: [String; 3],
}

struct HostCard<'a> {
    name: &'a str,
    badge: Badge,
    instances: Vec<&'a Instance>,
}

pub(super) fn show(page: &Page, tables: &RouteTables) -> Response {
    let (series, hosts) = (&page.console.series, hosts(page));
    let system = |name| {
        let panels = series::traffic(name);
        let sparkline = Sparkline(series.points(&panels[0].2[0].1, PERIODS[0], page.now));
        let figure = |Panel(_, unit, lines): Panel| unit.or_dash(series.value(&lines[0].1, page.now));
        System { name, sparkline, figures: panels.map(figure) }
    };
    let panels = page.cluster.instances_of("balancer").take(1).flat_map(|_| series::traffic("balancer"));

    let services = services::list(page);
    let content = Overview {
        page,
        problems: problems(page, &services),
        services: ServiceTable::new(page, &services, SERVICES_MAX),
        topology: Diagram::new(page, &services[..services.len().min(SERVICES_MAX)], tables),
        systems: topology::running(&page.cluster).map(system).collect(),
        charts: panels.map(|panel| series.chart(&panel, page.period(), page.now)).collect(),
        hosts,
    };
    page.live("Overview", &content)
}

/// The worst first.
fn hosts(page: &Page) -> Vec<HostCard<'_>> {
    let mut by_name = BTreeMap::<&str, Vec<&Instance>>::new();
    for system in topology::SYSTEMS {
        for instance in page.cluster.instances_of(system) {
            by_name.entry(&instance.host).or_default().push(instance);
        }
    }
    let mut hosts = Vec::new();
    for (name, instances) in by_name {
        let with = |health| instances.iter().filter(|instance| instance.health == health).count();
        let (all, ready) = (instances.len(), with(Health::Ready));
        let badge = match () {
            () if with(Health::Down) == all => Tone::Bad.badge("down"),
            () if ready == all => Tone::Good.badge("ready"),
            () if ready + with(Health::Unknown) == all => Tone::Unknown.badge("unknown"),
            () => Tone::Warn.badge(format!("{ready}/{all} ready")),
        };
        hosts.push(HostCard { name, badge, instances });
    }
    hosts.sort_by_key(|host| Reverse(host.badge.tone));
    hosts
}

/// The worst first.
fn problems(page: &Page, services: &[UserService]) -> Vec<Finding> {
    let assessment = page.console.context.health.assess(&page.observation());
    let mut found = Vec::from_iter(services.iter().filter_map(|service| unreported(service, &assessment)));
    found.extend(unscraped_balancers(page));
    found.extend(assessment.findings.into_iter().map(|finding| Finding {
        badge: health::badge(&finding.level),
        subject: finding.check.code.to_owned(),
        detail: finding.message,
        path: "health".to_owned(),
    }));
    found.extend(alerts::findings(page));
    found.sort_by_key(|finding| Reverse(finding.badge.tone));
    found
}

/// A service that is not healthy and has no finding, because that is ignored or not yet due. Ignoring hides no outage.
fn unreported(service: &UserService, assessment: &Assessment) -> Option<Finding> {
    let badge = services::health(service);
    let is_reported = assessment.findings.iter().any(|finding| service.is_named(&finding.subject));
    let is_ignored = assessment.ignored.iter().any(|finding| service.is_named(&finding.subject));
    if badge.tone == Tone::Good || is_reported || (is_ignored && badge.tone != Tone::Bad) {
        return None;
    }

    Some(Finding {
        badge,
        subject: service.name.clone(),
        detail: service.app.as_ref().map(|app| app.error.clone()).unwrap_or_default(),
        path: services::path(service),
    })
}

/// Without the balancers' metrics, a service that is down would only be missing.
fn unscraped_balancers(page: &Page) -> Option<Finding> {
    let is_serving = page.cluster.instances_of("balancer").any(|balancer| balancer.health.is_serving());
    let is_scraped = page.console.series.value(r#"up{system="balancer"} == 1"#, page.now).is_some();
    (is_serving && !is_scraped).then(|| Finding {
        badge: Tone::Unknown.badge("unknown"),
        subject: "Services".to_owned(),
        detail: "the operator has no current metrics from any balancer".to_owned(),
        path: "services".to_owned(),
    })
}
