//! A link's page and its QR code, and the routes of all pages about links.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::get;
use seawall_net::access::Level;
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::page::{self, Thousands};

use super::fields::DEVICES;
use super::stats::StatsSection;
use super::view::{self, InPath, LinkView};
use super::zone::Zone;
use super::{HOME, Page, PageError, administer, edit, list, shorten, stats};
use crate::api::Api;
use crate::api::qr::{self, Format};
use crate::link::{LinkId, Rule, StoredLink, Verdict};

/// Prints 8 cm wide at 300 dpi.
const QR_SIZE: usize = 1024;

#[derive(Template)]
#[template(path = "link.html")]
struct LinkPage {
    link: LinkView,
    facts: Vec<(String, String)>,
    /// The key's id and name.
    owner: Option<(String, String)>,
    may_write: bool,
    is_admin: bool,
    stats: StatsSection,
}

/// `{id}` is a [`LinkId`]. `creates` is the API's limit on new links, which the form shares.
pub(super) fn routes(creates: &RateLimitLayer) -> Router<Arc<Api>> {
    Router::new()
        .route("/admin", get(list::show))
        .route(
            "/admin/links",
            get(async || page::redirect(HOME)).post(shorten::submit.layer(creates.clone())),
        )
        .route("/admin/links/{id}", get(show))
        .route("/admin/links/{id}/edit", get(edit::show).post(edit::save))
        .route("/admin/links/{id}/delete", get(edit::confirm_delete).post(edit::delete))
        .route("/admin/links/{id}/restore", get(administer::confirm_restore).post(administer::restore))
        .route("/admin/links/{id}/owner", get(administer::choose_owner).post(administer::set_owner))
        .route("/admin/links/{id}/qr.svg", get(|page, InPath(id)| qr_code(page, id, Format::Svg)))
        .route("/admin/links/{id}/qr.png", get(|page, InPath(id)| qr_code(page, id, Format::Png)))
        .route("/admin/links/{id}/stats.csv", get(stats::download))
}

async fn show(page: Page, zone: Zone, InPath(id): InPath) -> Result<Response, PageError> {
    let link = page.service.get(&id, &page.caller).await?;
    let content = LinkPage {
        link: LinkView::new(&link, &page.service, &zone),
        facts: facts(&link, &zone),
        owner: link.owner.clone().zip(view::key_name(&page, link.owner.as_deref()).await),
        may_write: page.level >= Level::Write,
        is_admin: page.level >= Level::Admin,
        stats: StatsSection::read(&page, &id, &zone).await,
    };
    Ok(page.render(content.link.name(), &content))
}

async fn qr_code(page: Page, id: LinkId, format: Format) -> Result<Response, PageError> {
    Ok(qr::image(&page.service, &id, &page.caller, format, QR_SIZE).await?)
}

/// The properties that are set, by label.
fn facts(link: &StoredLink, zone: &Zone) -> Vec<(String, String)> {
    let settings = &link.settings;
    let visits = |max: u32| {
        format!("{} of {} left", Thousands(max.saturating_sub(link.visits).into()), Thousands(max.into()))
    };
    let review = link.review.as_ref().filter(|review| review.verdict != Verdict::Approved);
    let facts = [
        ("Reason", review.map(|review| review.reason.clone()).filter(|reason| !reason.is_empty())),
        ("Created", Some(zone.time(link.created_at.0))),
        ("Changed", link.updated_at.map(|at| zone.time(at.0))),
        ("Starts", settings.not_before_ms.map(|ms| zone.time(ms))),
        ("Expires", settings.expires_at_ms.map(|ms| zone.time(ms))),
        ("Visits", settings.max_visits.map(visits)),
        ("Password", settings.password_hash.as_ref().map(|_| "Required".to_owned())),
        ("Redirect", settings.redirect_status.map(|status| format!("Status {status}"))),
        ("Query", settings.forward_query.then(|| "Passed on to the target".to_owned())),
    ];
    let rules = (1..).zip(&settings.rules).map(|(number, rule)| (format!("Rule {number}"), describe(rule)));
    facts.into_iter().filter_map(|(label, value)| Some((label.to_owned(), value?))).chain(rules).collect()
}

fn describe(rule: &Rule) -> String {
    let devices = DEVICES.iter().filter(|(device, _)| rule.devices.contains(device));
    let conditions = [
        ("", devices.map(|(_, label)| *label).collect::<Vec<_>>().join(" or ")),
        ("language ", rule.languages.join(" or ")),
        ("country ", rule.countries.join(" or ")),
    ];
    let given = conditions.iter().filter(|(_, values)| !values.is_empty());
    let given: Vec<String> = given.map(|(kind, values)| format!("{kind}{values}")).collect();
    format!("{} → {}", given.join(", "), rule.url)
}
