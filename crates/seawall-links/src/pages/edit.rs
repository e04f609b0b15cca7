//! The forms that change and delete a link.
//!
//! The edit form carries the values that it showed, and their version. Only what the user changed is written, and only
//! if the link still has that version.

use askama::Template;
use axum::response::Response;
use http::StatusCode;
use seawall_net::access::Level;
use seawall_net::problem::Problem;

use super::fields::Fields;
use super::form_error::FormError;
use super::view::{self, InPath, LinkView};
use super::zone::Zone;
use super::{HOME, Page, PageError, Submitted};
use crate::edit::LinkUpdate;
use crate::link::StoredLink;
use crate::service::LinkError;

#[derive(Template)]
#[template(path = "edit.html")]
struct EditPage<'a> {
    page: &'a Page,
    path: String,
    name: String,
    fields: Fields,
    shown: Fields,
    version: u32,
    error: FormError,
    has_password: bool,
}

#[derive(Template)]
#[template(path = "delete.html")]
struct DeletePage<'a> {
    page: &'a Page,
    link: LinkView,
}

impl<'a> EditPage<'a> {
    fn new(page: &'a Page, link: &StoredLink, zone: &Zone) -> EditPage<'a> {
        let (view, fields) = (LinkView::new(link, &page.service, zone), Fields::of(link, zone));
        EditPage {
            page,
            name: view.short_name().to_owned(),
            path: view.path,
            shown: fields.clone(),
            fields,
            version: link.version,
            error: FormError::default(),
            has_password: view.has_password,
        }
    }

    fn respond(&self) -> Response {
        self.page.render_as(self.error.status, &format!("Edit {}", self.name), self)
    }
}

pub(super) async fn show(page: Page, zone: Zone, InPath(id): InPath) -> Result<Response, PageError> {
    page.require(Level::Write)?;
    Ok(EditPage::new(&page, &page.service.get(&id, &page.caller).await?, &zone).respond())
}

pub(super) async fn save(
    zone: Zone,
    InPath(id): InPath,
    Submitted { page, form }: Submitted,
) -> Result<Response, PageError> {
    let (Ok(version), Ok(shown)) = (form.text("version").parse(), serde_json::from_str(form.text("shown")))
    else {
        return Err(
            Problem::bad_request("the form is incomplete; open the link's page and edit it again").into()
        );
    };
    let (service, fields) = (&page.service, Fields::read(&form));
    let saved = match fields.changes(&shown) {
        Ok(changes) => {
            let update = LinkUpdate { version: Some(version), ..changes };
            service.update(&id, &update, &page.caller, page.deadline).await
        }
        Err(error) => Err(error),
    };
    let content = match saved {
        Ok(_) => return Ok(page.redirect(&view::path(&id), "Your changes are saved.")),
        Err(error @ (LinkError::NotFound | LinkError::Deleted)) => return Err(error.into()),
        Err(LinkError::VersionConflict(_)) => {
            let zone = Zone::named(&fields.time_zone).unwrap_or(zone);
            let current = EditPage::new(&page, &service.get(&id, &page.caller).await?, &zone);
            let message = "Not saved: this link was changed after you opened it. The form now shows its current \
                           values with your changes on top. Check them and save again.";
            let error = FormError { field: "", message: message.to_owned(), status: StatusCode::CONFLICT };
            EditPage { fields: fields.rebased(&shown, &current.shown), error, ..current }
        }
        // Without reading the link, so that what the user typed survives a failure of the store too.
        Err(error) => EditPage {
            page: &page,
            path: view::path(&id),
            name: view::without_scheme(&view::readable_url(service, &id)).to_owned(),
            has_password: form.get("has_password").is_some(),
            error: error.into(),
            fields,
            shown,
            version,
        },
    };
    Ok(content.respond())
}

pub(super) async fn confirm_delete(
    page: Page,
    zone: Zone,
    InPath(id): InPath,
) -> Result<Response, PageError> {
    page.require(Level::Write)?;
    let link = LinkView::new(&page.service.get(&id, &page.caller).await?, &page.service, &zone);
    Ok(page.render("Delete a link", &DeletePage { page: &page, link }))
}

pub(super) async fn delete(
    InPath(id): InPath,
    Submitted { page, .. }: Submitted,
) -> Result<Response, PageError> {
    page.service.delete(&id, &page.caller, page.deadline).await?;
    Ok(page.redirect(HOME, &format!("{} is deleted.", view::readable_url(&page.service, &id))))
}
