//! Consul's JSON for policies and tokens.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use seawall_net::access::{Level, Resource, Token};
use seawall_policy::Wall;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_128;

use super::store::{self, Identity, MANAGEMENT_ID, Policy, Store, TokenInfo};
use super::{HIDDEN, format_uuid};
use crate::api::access::denial::SYSTEM;

pub(super) fn policy(store: &Store, policy: &Policy) -> Value {
    let Policy { id, name, description, rules, datacenters } = policy;
    let fields = json!({"ID": id, "Name": name, "Description": description, "Rules": rules, "Datacenters": datacenters});
    finish(fields, store.indexes(&store::policy_key(id)))
}

pub(super) fn token(store: &Store, token: &Token) -> Value {
    let stored = store.info(token);
    let accessor = accessor(token, stored.is_some());
    let info = stored.unwrap_or_else(|| describe(token));
    let link = |policy: Policy| json!({"ID": policy.id, "Name": policy.name});
    let service =
        |service: &Identity| json!({"ServiceName": service.name, "Datacenters": service.datacenters});
    let node = |node: &Identity| json!({"NodeName": node.name, "Datacenter": node.datacenters.first()});
    let mut fields = json!({
        "AccessorID": accessor,
        "SecretID": HIDDEN,
        "Description": info.description,
        "Policies": Vec::from_iter(info.policies.iter().filter_map(|id| store.policy(id)).map(link)),
        "ServiceIdentities": Vec::from_iter(info.services.iter().map(service)),
        "NodeIdentities": Vec::from_iter(info.nodes.iter().map(node)),
        "Local": info.local,
        "CreateTime": Wall(info.created_ms).to_string(),
    });
    if let Some(at) = token.expires_ms {
        fields["ExpirationTime"] = Wall(at).to_string().into();
    }
    finish(fields, store.indexes(&store::info_key(token)).or_else(|| store.indexes(&token.sha256)))
}

/// A token that was not created through this API gets a stable id that is derived from it.
pub(super) fn accessor(token: &Token, has_info: bool) -> String {
    if has_info {
        return token.name.clone();
    }
    // A secret that a file holds in clear may be weak, so its id must not help to guess it.
    let seed = if token.name.starts_with("line-") { &token.name } else { &token.sha256 };
    format_uuid(xxh3_128(seed.as_bytes()))
}

/// Describes a token that has scopes and no policies.
fn describe(token: &Token) -> TokenInfo {
    let scopes: Vec<String> = token.scopes.iter().map(ToString::to_string).collect();
    let is_management = token.allows(SYSTEM, Level::Admin, Resource::Whole);
    TokenInfo {
        description: format!("{} ({})", token.name, scopes.join(" ")),
        policies: Vec::from_iter(is_management.then(|| MANAGEMENT_ID.to_owned())),
        ..TokenInfo::default()
    }
}

fn finish(mut fields: Value, indexes: Option<(u64, u64)>) -> Value {
    let (created, modified) = indexes.unwrap_or((1, 1));
    fields["Hash"] = STANDARD.encode(xxh3_128(fields.to_string().as_bytes()).to_be_bytes()).into();
    (fields["CreateIndex"], fields["ModifyIndex"]) = (created.into(), modified.into());
    fields
}

/// A list's entries lack one field of the full record.
pub(super) fn without(mut record: Value, field: &str) -> Value {
    record.as_object_mut().and_then(|fields| fields.remove(field));
    record
}
