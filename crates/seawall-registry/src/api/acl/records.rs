//! The ACL records as they are stored. Release 0.2.0 reads policies and tokens too, so their field names must stay.

use std::ops::Not;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(super) const MANAGEMENT_ID: &str = "00000000-0000-0000-0000-000000000001";
const READ_ONLY_ID: &str = "00000000-0000-0000-0000-000000000002";

/// A record that is stored under its id.
pub(super) trait Record: Serialize + DeserializeOwned {
    const DIRECTORY: &'static str;
    /// For messages.
    const KIND: &'static str;

    fn id(&self) -> &str;

    /// The records that exist without being stored.
    fn builtin() -> Vec<Self> {
        Vec::new()
    }

    fn key(id: &str) -> String {
        format!("{}{}", Self::DIRECTORY, id.to_ascii_lowercase())
    }
}

/// A record that tokens link to, and that the primary datacenter shares.
pub(super) trait Linked: Record {
    fn name(&self) -> &str;
    fn is_replica(&self) -> bool;
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Policy {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) description: String,
    pub(super) rules: String,
    /// Where the policy applies; empty means everywhere.
    pub(super) datacenters: Vec<String>,
    /// Whether it was copied from the primary datacenter.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_replica: bool,
}

impl Policy {
    fn for_everything(id: &str, name: &str, access: &str, right: &str) -> Policy {
        let named = ["agent", "event", "key", "node", "query", "service", "session"]
            .map(|kind| format!("{kind}_prefix \"\" {{\n\tpolicy = {right:?}\n}}\n"));
        Policy {
            id: id.to_owned(),
            name: name.to_owned(),
            description: format!("Builtin Policy that grants {access} access"),
            rules: format!("acl = {right:?}\noperator = {right:?}\n{}", named.concat()),
            ..Policy::default()
        }
    }
}

impl Record for Policy {
    const DIRECTORY: &'static str = "acl/policy/";
    const KIND: &'static str = "policy";

    fn id(&self) -> &str {
        &self.id
    }

    fn builtin() -> Vec<Policy> {
        vec![
            Policy::for_everything(MANAGEMENT_ID, "global-management", "unlimited", "write"),
            Policy::for_everything(READ_ONLY_ID, "builtin/global-read-only", "read-only", "read"),
        ]
    }
}

impl Linked for Policy {
    fn name(&self) -> &str {
        &self.name
    }

    fn is_replica(&self) -> bool {
        self.is_replica
    }
}

/// Where the rules of a token or a role come from. A link to a deleted record gives nothing and is not shown.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Links {
    /// Policy ids.
    pub(super) policies: Vec<String>,
    /// Role ids. A role has none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) roles: Vec<String>,
    pub(super) services: Vec<Identity>,
    pub(super) nodes: Vec<Identity>,
}

impl Links {
    pub(super) fn to_policy(id: &str) -> Links {
        Links { policies: vec![id.to_owned()], ..Links::default() }
    }
}

/// A service identity or a node identity.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) name: String,
    /// Where it applies; empty means everywhere.
    pub(super) datacenters: Vec<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Role {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) description: String,
    pub(super) links: Links,
    pub(super) is_replica: bool,
}

impl Record for Role {
    const DIRECTORY: &'static str = "acl/role/";
    const KIND: &'static str = "role";

    fn id(&self) -> &str {
        &self.id
    }
}

impl Linked for Role {
    fn name(&self) -> &str {
        &self.name
    }

    fn is_replica(&self) -> bool {
        self.is_replica
    }
}

/// What the API knows about a token beyond its shared record, whose name is the accessor id.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TokenInfo {
    pub(super) description: String,
    #[serde(flatten)]
    pub(super) links: Links,
    pub(super) local: bool,
    pub(super) created_ms: i64,
    /// The hash of the token for which a copy of the secret was encrypted, if any. An accessor id can outlive its secret.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) creator: String,
    /// Empty unless a login created the token.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) auth_method: String,
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_replica: bool,
}

/// An auth method of type `jwt`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AuthMethod {
    pub(super) name: String,
    pub(super) display_name: String,
    pub(super) description: String,
    /// Zero means that its tokens do not expire.
    pub(super) token_ttl_ms: u64,
    /// `global`, `local` or empty. This and `config` are kept as given, because Terraform compares them.
    pub(super) token_locality: String,
    pub(super) config: Value,
}

impl AuthMethod {
    pub(super) fn is_global(&self) -> bool {
        self.token_locality == "global"
    }
}

impl Record for AuthMethod {
    const DIRECTORY: &'static str = "acl/auth-method/";
    const KIND: &'static str = "auth method";

    fn id(&self) -> &str {
        &self.name
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct BindingRule {
    pub(super) id: String,
    pub(super) description: String,
    pub(super) auth_method: String,
    pub(super) selector: String,
    pub(super) bind_type: BindType,
    pub(super) bind_name: String,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum BindType {
    Service,
    Node,
    Role,
    Policy,
}

impl Record for BindingRule {
    const DIRECTORY: &'static str = "acl/binding-rule/";
    const KIND: &'static str = "binding rule";

    fn id(&self) -> &str {
        &self.id
    }
}
