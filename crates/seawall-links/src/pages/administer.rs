//! The forms with which an administrator restores a link or changes its owner.

use askama::Template;
use axum::response::Response;
use seawall_net::access::Level;

use super::view::{self, InPath, LinkView};
use super::zone::Zone;
use super::{HOME, Page, PageError, Submitted};
use crate::keys::{self, Key, transfer};

/// The form's value for no owner. A missing field must not mean that.
const NO_OWNER: &str = "none";

#[derive(Template)]
#[template(path = "restore.html")]
struct RestorePage<'a> {
    page: &'a Page,
    link: LinkView,
}

#[derive(Template)]
#[template(path = "owner.html")]
struct OwnerPage<'a> {
    page: &'a Page,
    link: LinkView,
    /// The name of the key that owns the link now.
    owner: Option<String>,
    keys: Vec<Key>,
}

pub(super) async fn confirm_restore(
    page: Page,
    zone: Zone,
    InPath(id): InPath,
) -> Result<Response, PageError> {
    page.require(Level::Admin)?;
    let link = page.service.get_even_deleted(&id, &page.caller).await?;
    if link.deleted_at.is_none() {
        return Ok(page.redirect(&view::path(&id), "This link is not deleted."));
    }

    let link = LinkView::new(&link, &page.service, &zone);
    Ok(page.render("Restore a link", &RestorePage { page: &page, link }))
}

pub(super) async fn restore(
    InPath(id): InPath,
    Submitted { page, .. }: Submitted,
) -> Result<Response, PageError> {
    page.require(Level::Admin)?;
    page.service.restore(&id, &page.caller, page.deadline).await?;
    Ok(page.redirect(&view::path(&id), "The link is restored."))
}

pub(super) async fn choose_owner(page: Page, zone: Zone, InPath(id): InPath) -> Result<Response, PageError> {
    page.require(Level::Admin)?;
    if !page.caller.manages_keys(&page.service).await? {
        return Ok(page.sign_in(&format!("{}/owner", view::path(&id))));
    }

    let link = page.service.get(&id, &page.caller).await?;
    let owner = view::key_name(&page, link.owner.as_deref()).await;
    let mut keys = keys::list(&page.service).await?;
    keys.retain(|key| key.can_own_links_on(page.service.domains.host(&id)));

    let link = LinkView::new(&link, &page.service, &zone);
    Ok(page.render("Change the owner", &OwnerPage { page: &page, link, owner, keys }))
}

pub(super) async fn set_owner(
    InPath(id): InPath,
    Submitted { page, form }: Submitted,
) -> Result<Response, PageError> {
    page.require(Level::Admin)?;
    transfer::authorize(&page.service, &id, &page.caller).await?;

    let owner = Some(form.text("owner")).filter(|owner| *owner != NO_OWNER);
    let link = transfer::set_owner(&page.service, &id, owner, &page.caller, page.deadline).await?;
    if !page.caller.may_access(&link, page.service.clock.wall()) {
        return Ok(page.redirect(HOME, "The owner is changed. Sign in to see the link."));
    }
    Ok(page.redirect(&view::path(&id), "The owner is changed."))
}
