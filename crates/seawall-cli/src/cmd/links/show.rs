//! `seawall links show`, and the forms in which commands print a link.

use std::process::ExitCode;

use http::Method;
use seawall_links::api::Link;
use seawall_links::keys::Key;

use super::client::{Call, Failures};
use super::name::{LinkName, Names};
use super::{keys, rule};
use crate::cmd::http::ApiClient;
use crate::cmd::terminal::{self, escape};
use crate::exit::Failure;

pub(super) async fn run(links: &ApiClient, names: &Names) -> Result<ExitCode, Failure> {
    let (mut failures, mut separator, mut keys) = (Failures::default(), "", None);
    for name in names.read()? {
        if let Some(link) = fetch(links, &name, &mut failures).await? {
            if keys.is_none() && link.owner.is_some() && !links.json {
                keys = Some(keys::visible(links).await);
            }
            let owner = keys.iter().flatten().find(|key| Some(&key.id) == link.owner.as_ref());
            print_link(links, &link, || {
                format!("{}{}", std::mem::replace(&mut separator, "\n"), details(&link, owner))
            })?;
        }
    }
    Ok(failures.exit_code())
}

pub(super) async fn fetch(
    links: &ApiClient,
    name: &LinkName,
    failures: &mut Failures,
) -> Result<Option<Link>, Failure> {
    failures.link(name, &Call::new(Method::GET, &name.path("")).send(links).await?)
}

/// Prints the link with `--json`, and otherwise `text`.
pub(super) fn print_link(
    links: &ApiClient,
    link: &Link,
    text: impl FnOnce() -> String,
) -> Result<(), Failure> {
    terminal::print_line(&if links.json { json(link)? } else { text() }).map(drop)
}

/// One line, with the fields in the API's order.
pub(super) fn json(link: &Link) -> Result<String, Failure> {
    Ok(terminal::escape_json(&serde_json::to_string(link).map_err(Failure::internal)?))
}

/// The outcome of a change in one line.
pub(super) fn with_state(link: &Link) -> String {
    escape(&format!("{:<12} {:<9} {}", LinkName::of(link).to_string(), link.state.to_string(), link.url))
}

/// A line for each property that is set.
pub(super) fn details(link: &Link, owner: Option<&Key>) -> String {
    let visits = |max| format!("{max} ({} left)", link.visits_left.unwrap_or(max));
    let review = link.review.as_ref().map(|review| format!("{} {}", review.verdict.as_str(), review.reason));
    let mut fields = vec![
        ("short URL", Some(link.short_url.clone())),
        ("URL", Some(link.url.clone())),
        ("title", link.title.clone()),
        ("tags", Some(link.tags.join(", ")).filter(|tags| !tags.is_empty())),
        ("state", Some(link.state.to_string())),
        ("review", review),
        ("not before", link.not_before.clone()),
        ("expires at", link.expires_at.clone()),
        ("max visits", link.max_visits.map(visits)),
        ("password", link.has_password.then(|| "required".to_owned())),
        ("redirect status", Some(link.redirect_status.to_string())),
        ("forward query", link.forward_query.then(|| "yes".to_owned())),
    ];
    fields.extend(link.rules.iter().map(|each| ("rule", Some(rule::format(each)))));
    fields.extend([
        ("clicks", link.clicks.map(|clicks| clicks.to_string())),
        ("owner", owner.map(|key| format!("{} ({})", key.name, key.id)).or_else(|| link.owner.clone())),
        ("created at", Some(link.created_at.clone())),
        ("updated at", link.updated_at.clone()),
        ("version", Some(link.version.to_string())),
    ]);
    let line =
        |(name, value): (&str, Option<String>)| Some(format!("{name:<16} {}", escape(value?.trim_end())));
    fields.into_iter().filter_map(line).collect::<Vec<_>>().join("\n")
}
