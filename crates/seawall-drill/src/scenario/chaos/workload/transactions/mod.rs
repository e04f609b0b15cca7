//! Transfers between the graph's objects, and races for a unique value: their set-up and their audit.

pub(super) mod load;
pub(super) mod log;

use http::{HeaderValue, Method, header};
use serde_json::{Value as Json, json};

use self::load::Load;
use self::log::{Contents, Snapshot};
use super::caller::{Caller, json, retry, text};
use super::history::System;
use super::{Audit, Shared};
use crate::load::Failure;
use crate::scenario::DrillError;
use crate::scenario::chaos::site::Site;
use crate::scenario::hosts::api;

const ACCOUNTS: u64 = 7;
const ACCOUNT: &str = "drill_account";
const CLAIM: &str = "drill_claim";
const SCHEMA: &str = r#"
[object.drill_account]
number = 1001
fields.balance = { number = 1, type = "int" }
fields.transfers = { number = 2, type = "int" }

[object.drill_claim]
number = 1002
fields.value = { number = 1, type = "int", unique = true }
"#;

const TRANSACTIONS: &str = "/v1/transactions";
const INDEXES: &str = "/v1/schema/indexes";
/// The turns after the final restore, if an earlier release ran until then.
const LATE_TURNS: usize = 20;
/// Of 1,000 claims each: more than the load writes in a day.
const PAGES_MAX: usize = 100;

/// Each account has a logical shard of its own, which is in the bits above the 47th.
fn account(index: u64) -> String {
    (((index % ACCOUNTS + 1) << 47) + 1).to_string()
}

fn snapshot_request() -> Json {
    let reads = Vec::from_iter((0..ACCOUNTS).map(|index| json!({"op": "get_object", "id": account(index)})));
    json!({"operations": reads})
}

fn parse_snapshot(response: &Json) -> Option<Snapshot> {
    let mut snapshot = Snapshot::default();
    for index in 0..ACCOUNTS as usize {
        let fields = &response["results"][index]["object"]["fields"];
        snapshot.balances.push(fields["balance"].as_i64()?);
        snapshot.transfers += fields["transfers"].as_u64()? as usize;
    }
    Some(snapshot)
}

fn is_set_up(shared: &Shared) -> bool {
    shared.history.lock().transactions.is_set_up
}

/// Reads the token from the cluster's directory, because a rotation may have replaced it.
fn admin(shared: &Shared, site: &Site<'_>) -> Result<Caller, DrillError> {
    let access = shared.access.borrow().clone();
    Ok(Caller::with_token(&shared.clock, &access, System::Graph, &site.setup()?.admin_token))
}

/// Does nothing if it was done, or if the installed release has no transactions.
pub(super) async fn set_up(shared: &Shared, site: &Site<'_>) -> Result<(), DrillError> {
    let mut admin = admin(shared, site)?;
    if is_set_up(shared) || retry(async || admin.expect(api::get(INDEXES)).await).await?.is_none() {
        return Ok(());
    }

    retry(async || extend_schema(&mut admin).await).await?;
    retry(async || require_built_indexes(&mut admin).await).await?;
    for index in 0..ACCOUNTS {
        retry(async || open_account(&mut admin, index).await).await?;
    }
    shared.history.lock().transactions.is_set_up = true;
    Ok(())
}

async fn extend_schema(admin: &mut Caller) -> Result<(), DrillError> {
    let stored =
        admin.expect(api::get("/v1/schema")).await?.ok_or_else(|| unexpected("there is no schema"))?;
    let stored = String::from_utf8_lossy(&stored);
    if stored.contains(ACCOUNT) {
        return Ok(());
    }

    let mut request = api::request(Method::PUT, "/v1/schema", &Json::Null);
    *request.body_mut() = format!("{stored}{SCHEMA}").into();
    request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/toml"));
    admin.expect(request).await.map(drop)
}

async fn require_built_indexes(admin: &mut Caller) -> Result<(), DrillError> {
    let response = admin.call(Method::GET, INDEXES, Json::Null).await?;
    let mut indexes = response["indexes"].as_array().into_iter().flatten();
    let is_built = indexes.any(|index| index["type"] == CLAIM && index["state"] != "building");
    if is_built { Ok(()) } else { Err(unexpected("the unique index is not built")) }
}

async fn open_account(admin: &mut Caller, index: u64) -> Result<(), DrillError> {
    let object = json!({"type": ACCOUNT, "id": account(index), "fields": {"balance": 0, "transfers": 0}});
    match admin
        .send(api::request(Method::POST, "/v1/objects", &object))
        .await
        .and_then(|sent| api::parse(&sent))
    {
        // An earlier attempt may have created it.
        Ok(_) | Err(Failure::Status(409)) => Ok(()),
        Err(failure) => Err(unexpected(&format!("cannot create an account: {}", admin.describe(&failure)))),
    }
}

/// Adds what the graph has now to the history.
pub(super) async fn audit(shared: &Shared, site: &Site<'_>, audit: Audit) -> Result<(), DrillError> {
    if !is_set_up(shared) {
        if audit == Audit::Final {
            return Ok(());
        }
        // The schedule had no upgrade, but the restore has installed this release.
        set_up(shared, site).await?;
        let access = shared.access.borrow().clone();
        let mut load = Load::new(shared, &access);
        for _ in 0..LATE_TURNS {
            load.play_turn(shared).await;
        }
    }

    let contents = read_contents(&mut admin(shared, site)?).await?;
    shared.history.lock().transactions.audits.push(contents);
    Ok(())
}

async fn read_contents(admin: &mut Caller) -> Result<Contents, DrillError> {
    let accounts = retry(async || admin.call(Method::POST, TRANSACTIONS, snapshot_request()).await).await?;
    let snapshot = parse_snapshot(&accounts).ok_or_else(|| unexpected("an account is missing"))?;
    let mut contents = Contents { snapshot, ..Contents::default() };

    retry(async || require_built_indexes(admin).await).await?;
    for claim in list_claims(admin).await? {
        let value = claim["fields"]["value"].as_u64().ok_or_else(|| unexpected("a claim has no value"))?;
        contents.listed.entry(value).or_default().insert(text(&claim["id"]));

        let query = json!({"type": CLAIM, "field": "value", "value": value});
        let found =
            retry(async || admin.expect(api::request(Method::POST, "/v1/objects/find", &query)).await)
                .await?;
        contents.found.extend(found.map(|body| (value, text(&json(&body)["id"]))));
    }
    Ok(contents)
}

async fn list_claims(admin: &mut Caller) -> Result<Vec<Json>, DrillError> {
    let first = format!("/v1/objects?type={CLAIM}&limit=1000");
    let mut path = first.clone();
    let mut claims = Vec::new();
    for _ in 0..PAGES_MAX {
        let page = retry(async || admin.call(Method::GET, &path, Json::Null).await).await?;
        claims.extend(page["objects"].as_array().into_iter().flatten().cloned());
        let Some(next) = page["next"].as_str() else { return Ok(claims) };
        path = format!("{first}&after={next}");
    }
    Err(unexpected(&format!("{first} has more than {PAGES_MAX} pages")))
}

fn unexpected(problem: &str) -> DrillError {
    DrillError::Unexpected(format!("graph: {problem}"))
}
