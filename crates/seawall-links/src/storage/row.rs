//! A link's columns.

use seawall_policy::Wall;
use seawall_store::{Row, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::signature::Signature;
use super::{StorageError, Term, follow_ups};
use crate::link::{LinkId, Review, StoredLink, Verdict};

/// What [`parse`] reads.
macro_rules! columns {
    () => {
        "code, url, created_at, deleted_at, title, tags, owner, settings, review, review_reason, updated_at, version, visits, \
         follow_up_at, follow_up"
    };
}
pub(super) use columns;

/// The result of a create is kept with its idempotency key for a day, and may date from schema version 1.
const VERSION_1_COLUMNS: usize = 4;

/// `hk`, the columns except `visits`, and the signature.
pub(super) fn values(hk: i64, link: &StoredLink) -> Vec<Value> {
    let review = link.review.as_ref();
    let mut values: Vec<Value> = vec![
        hk.into(),
        link.id.to_string().into(),
        link.url.as_str().into(),
        link.created_at.0.into(),
        link.deleted_at.map(|at| at.0).into(),
        link.title.as_deref().into(),
        to_json(&link.tags),
        link.owner.as_deref().into(),
        to_json(&link.settings),
        review.map(|review| review.verdict.as_str()).into(),
        review.map(|review| review.reason.as_str()).into(),
        link.updated_at.map(|at| at.0).into(),
        i64::from(link.version).into(),
        link.follow_up.map(|follow_up| follow_up.due_at.0).into(),
        link.follow_up.map(follow_ups::encode).into(),
    ];
    values.extend(Signature::of(&Term::of_link(link)).values());
    values
}

pub(super) fn parse(row: &Row) -> Result<StoredLink, StorageError> {
    let mut link = StoredLink::new(parse_id(row.text(0)?)?, row.text(1)?.to_owned(), Wall(row.int(2)?));
    link.deleted_at = row.opt_int(3)?.map(Wall);
    if row.values().len() == VERSION_1_COLUMNS {
        return Ok(link);
    }
    link.title = row.opt_text(4)?.map(str::to_owned);
    link.tags = from_json(row.opt_text(5)?, "tags")?;
    link.owner = row.opt_text(6)?.map(str::to_owned);
    link.settings = from_json(row.opt_text(7)?, "settings")?;
    if let Some(verdict) = row.opt_text(8)? {
        let verdict = Verdict::parse(verdict).ok_or_else(|| malformed("review"))?;
        link.review = Some(Review { verdict, reason: row.text(9)?.to_owned() });
    }
    link.updated_at = row.opt_int(10)?.map(Wall);
    link.version = u32::try_from(row.int(11)?).map_err(|_| malformed("version"))?;
    link.visits = u32::try_from(row.int(12)?).map_err(|_| malformed("visits"))?;
    link.follow_up = row.opt_int(13)?.zip(row.opt_int(14)?).map(follow_ups::decode);
    Ok(link)
}

pub(super) fn parse_id(code: &str) -> Result<LinkId, StorageError> {
    LinkId::parse(code).ok_or_else(|| malformed("code"))
}

pub(super) fn parse_all(rows: &[Row]) -> Result<Vec<StoredLink>, StorageError> {
    rows.iter().map(parse).collect()
}

/// NULL for the default value.
fn to_json<T: Serialize + Default + PartialEq>(value: &T) -> Value {
    // Strings, numbers and lists always serialise.
    (*value != T::default()).then(|| serde_json::to_string(value).unwrap_or_default()).into()
}

fn from_json<T: DeserializeOwned + Default>(text: Option<&str>, column: &str) -> Result<T, StorageError> {
    text.map_or_else(|| Ok(T::default()), |text| serde_json::from_str(text).map_err(|_| malformed(column)))
}

fn malformed(column: &str) -> StorageError {
    StorageError::Failed(format!("the column {column} of a stored link is malformed"))
}
