//! The form that creates a link.

use askama::Template;
use axum::response::Response;
use seawall_net::page::{self, Form};
use seawall_net::problem::Problem;
use seawall_net::random;
use url::{Url, form_urlencoded};

use super::fields::Fields;
use super::form_error::FormError;
use super::zone::Zone;
use super::{HOME, Page, Submitted, view};
use crate::link::LinkId;
use crate::service::{LinkError, ShortenRequest};

/// The parameters by which a target's own analytics tell campaigns apart, and their labels.
const CAMPAIGN: [(&str, &str); 3] =
    [("utm_source", "Source"), ("utm_medium", "Medium"), ("utm_campaign", "Name")];

#[derive(Template)]
#[template(path = "shorten.html")]
pub(super) struct ShortenForm<'a> {
    page: &'a Page,
    /// For the inputs that only a new link has.
    form: &'a Form,
    fields: Fields,
    /// Random. It makes a repeated submission recognisable.
    form_id: String,
    error: FormError,
    has_password: bool,
}

impl<'a> ShortenForm<'a> {
    /// `form` is empty.
    pub(super) fn blank(page: &'a Page, form: &'a Form, zone: &Zone) -> Result<ShortenForm<'a>, Problem> {
        let form_id = random::hex_id().map_err(|fault| Problem::internal(&fault.to_string()))?;
        let (fields, error) = (Fields::empty(zone), FormError::default());
        Ok(ShortenForm { page, form, fields, form_id, error, has_password: false })
    }
}

pub(super) async fn submit(Submitted { page, form }: Submitted) -> Response {
    let fields = Fields::read(&form);
    match create(&page, &form, &fields).await {
        Ok(id) => page::redirect(&view::with_query(HOME, &[("created", &id.to_string())])),
        Err(error) => {
            let (form_id, error) = (form.text("form_id").to_owned(), FormError::from(error));
            let content =
                ShortenForm { page: &page, form: &form, fields, form_id, error, has_password: false };
            page.render_as(content.error.status, "Shorten a link", &content)
        }
    }
}

async fn create(page: &Page, form: &Form, fields: &Fields) -> Result<LinkId, LinkError> {
    let mut properties = fields.changes(&Fields::default())?;
    let url = with_campaign(properties.url.take().unwrap_or_default(), form);
    let domain = form.filled("domain");
    // The content is part of the key, because the Back button brings up a used form for another link.
    let key = form.filled("form_id").map(|id| serde_json::json!([id, url, domain, properties]).to_string());
    let (alias, caller) = (form.filled("alias"), page.caller.clone());
    let request = ShortenRequest { url: &url, alias, domain, key: key.as_deref(), properties, caller };
    Ok(page.service.shorten(request, page.deadline).await?.link.id)
}

/// Sets the campaign's parameters. The target's other parameters keep their encoding.
fn with_campaign(target: String, form: &Form) -> String {
    let given: Vec<_> = CAMPAIGN.iter().filter_map(|(name, _)| Some((*name, form.filled(name)?))).collect();
    let Some(mut url) = Url::parse(&target).ok().filter(|_| !given.is_empty()) else { return target };
    let is_kept = |pair: &&str| given.iter().all(|(name, _)| pair.split('=').next() != Some(name));
    let kept: Vec<&str> = url.query().unwrap_or_default().split('&').filter(is_kept).collect();
    let query = form_urlencoded::Serializer::for_suffix(kept.join("&"), 0).extend_pairs(&given).finish();
    url.set_query(Some(&query));
    url.into()
}
