//! `seawall links edit|enable|disable|rm`, through the bulk API.

use std::process::ExitCode;

use clap::{Args, ValueEnum};
use seawall_links::api::Link;
use seawall_links::api::bulk::{BulkOperation, OPERATIONS_MAX};
use seawall_links::edit::LinkUpdate;
use seawall_links::link::Rule;

use super::client::{self, Failures};
use super::name::{LinkName, Names};
use super::properties::PropertyArgs;
use super::show::{self, print_link};
use crate::cmd::confirm::Confirm;
use crate::cmd::http::ApiClient;
use crate::exit::Failure;

#[derive(Args)]
pub(super) struct Selection {
    #[command(flatten)]
    pub(super) names: Names,
    /// Fail unless the link still has the version that `show` printed
    #[arg(long, value_name = "N")]
    pub(super) if_version: Option<u32>,
}

#[derive(Args)]
pub(super) struct EditArgs {
    #[command(flatten)]
    selection: Selection,
    /// New target
    #[arg(long)]
    url: Option<String>,
    #[command(flatten)]
    properties: PropertyArgs,
    /// Remove a tag
    #[arg(long, value_name = "TAG", value_delimiter = ',')]
    untag: Vec<String>,
    /// Reset properties before the other options apply; `--clear tags --tag new` replaces all tags
    #[arg(long, value_name = "PROPERTY", value_delimiter = ',')]
    clear: Vec<Property>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Property {
    Title,
    Tags,
    NotBefore,
    ExpiresAt,
    MaxVisits,
    Password,
    RedirectStatus,
    ForwardQuery,
    Rules,
}

/// An update, and the changes to lists that the API can only replace as a whole.
#[derive(Default)]
struct Edit {
    update: LinkUpdate,
    added_tags: Option<Vec<String>>,
    removed_tags: Vec<String>,
    added_rules: Option<Vec<Rule>>,
}

impl Edit {
    fn needs_link(&self) -> bool {
        self.added_tags.is_some() || !self.removed_tags.is_empty() || self.added_rules.is_some()
    }

    /// The update for this version of a link.
    fn for_link(&self, link: Link) -> LinkUpdate {
        let is_removed = |tag: &String| {
            self.removed_tags.iter().any(|removed| removed.trim().to_lowercase() == tag.to_lowercase())
        };
        let mut tags = self.update.tags.clone().unwrap_or(link.tags);
        tags.retain(|tag| !is_removed(tag));
        tags.extend(self.added_tags.iter().flatten().cloned());
        let mut rules = self.update.rules.clone().unwrap_or(link.rules);
        for added in self.added_rules.iter().flatten() {
            // Behind a rule with the same conditions, it would never match.
            match rules.iter_mut().find(|rule| Rule { url: rule.url.clone(), ..added.clone() } == **rule) {
                Some(rule) => rule.url.clone_from(&added.url),
                None => rules.push(added.clone()),
            }
        }
        let version = self.update.version.or(Some(link.version));
        let rules = self.added_rules.as_ref().map_or_else(|| self.update.rules.clone(), |_| Some(rules));
        LinkUpdate { tags: Some(tags), rules, version, ..self.update.clone() }
    }
}

pub(super) async fn run(links: &ApiClient, args: &EditArgs) -> Result<ExitCode, Failure> {
    let names = &args.selection.names;
    let mut update = LinkUpdate { url: args.url.clone(), ..args.properties.to_update(names.reads_stdin())? };
    let added_tags = update.tags.take_if(|_| !args.clear.contains(&Property::Tags));
    let added_rules = update.rules.take_if(|_| !args.clear.contains(&Property::Rules));
    for property in &args.clear {
        match property {
            Property::Title => _ = update.title.get_or_insert_default(),
            Property::Tags => _ = update.tags.get_or_insert_default(),
            Property::NotBefore => _ = update.not_before.get_or_insert_default(),
            Property::ExpiresAt => _ = update.expires_at.get_or_insert_default(),
            Property::MaxVisits => _ = update.max_visits.get_or_insert_default(),
            Property::Password => _ = update.password.get_or_insert_default(),
            Property::RedirectStatus => _ = update.redirect_status.get_or_insert_default(),
            Property::ForwardQuery => _ = update.forward_query.get_or_insert_default(),
            Property::Rules => _ = update.rules.get_or_insert_default(),
        }
    }
    let mut edit = Edit { update, added_tags, removed_tags: args.untag.clone(), added_rules };
    if edit.update == LinkUpdate::default() && !edit.needs_link() {
        return Err(Failure::Usage("nothing to change; see `seawall links edit --help`".to_owned()));
    }
    edit.update.version = args.selection.if_version;
    let names = names.read()?;
    apply(
        links,
        &names,
        &edit,
        if names.len() == 1 { |link| show::details(link, None) } else { show::with_state },
    )
    .await
}

pub(super) async fn set_disabled(
    links: &ApiClient,
    selection: &Selection,
    disabled: bool,
) -> Result<ExitCode, Failure> {
    let update =
        LinkUpdate { disabled: Some(disabled), version: selection.if_version, ..LinkUpdate::default() };
    apply(links, &selection.names.read()?, &Edit { update, ..Edit::default() }, show::with_state).await
}

async fn apply(
    links: &ApiClient,
    names: &[LinkName],
    edit: &Edit,
    text: fn(&Link) -> String,
) -> Result<ExitCode, Failure> {
    let mut failures = Failures::default();
    let rules = edit.added_rules.clone().or_else(|| edit.update.rules.clone());
    for mut pending in batches(names, client::batch_size(&LinkUpdate { rules, ..edit.update.clone() })) {
        // A link that someone else has changed since it was read is read again.
        let mut backoff = client::backoff()?;
        loop {
            let delay = backoff.next_delay().filter(|_| edit.update.version.is_none());
            let (mut sent, mut operations) = (Vec::new(), Vec::new());
            for name in std::mem::take(&mut pending) {
                let set = match edit.needs_link() {
                    true => show::fetch(links, name, &mut failures).await?.map(|link| edit.for_link(link)),
                    false => Some(edit.update.clone()),
                };
                let Some(set) = set else { continue };
                operations.push(BulkOperation::Update {
                    code: name.code.clone(),
                    domain: name.domain.clone(),
                    set,
                });
                sent.push(name);
            }
            if sent.is_empty() {
                break;
            }
            for (name, result) in sent.into_iter().zip(client::bulk(links, operations).await?) {
                if result.status == 409 && delay.is_some() {
                    pending.push(name);
                } else if let (true, Some(link)) = (failures.check(name, &result), &result.link) {
                    print_link(links, link, || text(link))?;
                }
            }
            if let Some(delay) = delay.filter(|_| !pending.is_empty()) {
                tokio::time::sleep(delay).await;
            }
        }
    }
    Ok(failures.exit_code())
}

pub(super) async fn delete(links: &ApiClient, names: &Names, confirm: &Confirm) -> Result<ExitCode, Failure> {
    let (names, mut failures) = (names.read()?, Failures::default());
    match &names[..] {
        [] => {}
        [name] => confirm.ask(&format!("delete the link {name}"))?,
        _ => confirm.ask(&format!("delete {} links", names.len()))?,
    }
    for batch in batches(&names, OPERATIONS_MAX) {
        let delete =
            |name: &&LinkName| BulkOperation::Delete { code: name.code.clone(), domain: name.domain.clone() };
        for (name, result) in batch.iter().zip(client::bulk(links, batch.iter().map(delete).collect()).await?)
        {
            if failures.check(name, &result) {
                let deleted =
                    serde_json::json!({"code": name.code, "domain": name.domain, "state": "deleted"});
                links.print(&deleted, || format!("{:<12} deleted", name.to_string()))?;
            }
        }
    }
    Ok(failures.exit_code())
}

/// A batch holds a code once: with and without the default domain it is the same link, which the API refuses.
fn batches(names: &[LinkName], size: usize) -> Vec<Vec<&LinkName>> {
    let mut batches: Vec<Vec<&LinkName>> = Vec::new();
    for name in names {
        match batches.last_mut() {
            Some(batch) if batch.len() < size && batch.iter().all(|other| other.code != name.code) => {
                batch.push(name)
            }
            _ => batches.push(vec![name]),
        }
    }
    batches
}
