//! Reads and validates the fields that several kinds of ACL record share.

use super::records::{Identity, Linked, Links, Policy};
use super::store::Store;
use crate::api::error::ApiError;
use crate::api::fields::{Fields, Result};

pub(super) const DESCRIPTION_CHARS_MAX: usize = 1024;
/// Bytes of the name of a policy or an auth method (Consul's limit).
pub(super) const SHORT_NAME_MAX: usize = 128;
/// Bytes of the name of a role or an identity (Consul's limit).
pub(super) const NAME_MAX: usize = 256;
/// Policies of one token or role, and roles of one token.
const LINKS_MAX: usize = 64;

/// A body that may be absent.
pub(super) fn optional(body: &[u8]) -> Result<Fields> {
    if matches!(body.trim_ascii(), b"" | b"null") { Ok(Fields::default()) } else { Fields::parse(body) }
}

pub(super) fn limited(field: &str, text: String, max: usize) -> Result<String> {
    if text.chars().count() > max {
        return Err(ApiError::bad_request(format!("{field} may be at most {max} characters")));
    }
    Ok(text)
}

pub(super) fn description(fields: &mut Fields) -> Result<String> {
    limited("Description", fields.string("description")?, DESCRIPTION_CHARS_MAX)
}

pub(super) fn name(subject: &str, text: String, max: usize) -> Result<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if !(1..=max).contains(&text.len()) || !text.bytes().all(is_allowed) {
        return Err(ApiError::bad_request(format!(
            "Invalid {subject}: use 1 to {max} letters, digits, '-' and '_'"
        )));
    }
    Ok(text)
}

/// In milliseconds since 1970.
pub(super) fn time(fields: &mut Fields, field: &str) -> Result<Option<i64>> {
    let text = fields.string(&field.to_ascii_lowercase())?;
    // Go writes an unset time as the year 1.
    if text.is_empty() || text.starts_with("0001-") {
        return Ok(None);
    }
    let invalid = |_| ApiError::bad_request(format!("{field} is not a time like \"2030-01-31T12:00:00Z\""));
    text.parse::<jiff::Timestamp>().map(|time| Some(time.as_millisecond())).map_err(invalid)
}

/// In milliseconds, rounded up because zero means no limit.
pub(super) fn ttl(fields: &mut Fields, field: &str) -> Result<u64> {
    let ttl = fields.duration(field)?.unwrap_or_default();
    Ok(ttl.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX))
}

/// Policies and identities, but not roles.
pub(super) fn links(fields: &mut Fields, store: &Store) -> Result<Links> {
    if fields.has("templatedpolicies") {
        return Err(ApiError::bad_request(
            "Templated policies are not supported; use an identity or a policy",
        ));
    }
    let mut links = Links { policies: ids::<Policy>(fields, "policies", store)?, ..Links::default() };

    for mut service in fields.objects("serviceidentities")? {
        let name = name("service identity", service.string("servicename")?, NAME_MAX)?;
        links.services.push(Identity { name, datacenters: service.strings("datacenters")? });
        service.finish(&[])?;
    }

    for mut node in fields.objects("nodeidentities")? {
        let name = name("node identity", node.string("nodename")?, NAME_MAX)?;
        let datacenter = node.string("datacenter")?;
        if datacenter.is_empty() {
            return Err(ApiError::bad_request("Node identity is missing the datacenter field"));
        }
        links.nodes.push(Identity { name, datacenters: vec![datacenter] });
        node.finish(&[])?;
    }
    Ok(links)
}

/// Resolves a list of links, each of which has an id or a name.
pub(super) fn ids<R: Linked>(fields: &mut Fields, field: &str, store: &Store) -> Result<Vec<String>> {
    let links = fields.objects(field)?;
    if links.len() > LINKS_MAX {
        return Err(ApiError::bad_request(format!("A token or role may have at most {LINKS_MAX} {field}")));
    }

    let mut ids = Vec::new();
    for mut link in links {
        let id = link.string("id")?;
        let name = link.string("name")?;
        link.finish(&[])?;

        let unknown = |by: &str, value: &str| {
            ApiError::bad_request(format!("No such ACL {} with {by} {value:?}", R::KIND))
        };
        let record = if id.is_empty() {
            store.named::<R>(&name).ok_or_else(|| unknown("name", &name))?
        } else {
            store.get::<R>(&id).ok_or_else(|| unknown("ID", &id))?
        };
        push_new(&mut ids, record.id().to_owned());
    }
    Ok(ids)
}

pub(super) fn push_new<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}
