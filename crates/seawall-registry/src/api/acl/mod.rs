//! `/v1/acl`: Consul's policies, roles, tokens and logins, as another way to manage the cluster's shared tokens.
//!
//! A request is checked against its token's record alone. So a [`change`] derives the [`rules`] of the tokens that it
//! affects ([`edit`]), and stores them in the same transaction ([`store`]).

mod change;
mod edit;
mod encode;
mod ids;
mod input;
mod jwt;
mod maintenance;
mod read;
mod records;
mod replication;
mod rules;
mod secrets;
mod service;
mod store;

use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{Method, StatusCode};
use seawall_cluster::tokens::PREFIX;
use seawall_net::access::{Level, Resource, Token, Tokens};
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;
use seawall_policy::Wall;

use super::Api;
use super::access::denial::{SYSTEM, denied, refused_token};
use super::error::ApiError;
use super::fields::Result;
use super::query::{Query, consistency, decode};
use super::response::{INDEX, json_of};
use super::route::route;
use crate::machine::{Machine, Topic};
use change::Change;
pub(super) use ids::check_uuid;
use read::{OWN_TOKEN, Reader, writes_acls};
use records::{Policy, Role};
pub(crate) use replication::Primary;
use replication::{AT_PRIMARY, EXPORT};
use rules::{Right, Rules};
pub(crate) use secrets::KEY_DIR;
use secrets::Key;
pub use service::Acls;
use store::Store;

pub(super) const PATH: &str = "/v1/acl/";

struct Request<'a> {
    head: &'a Parts,
    /// Below [`PATH`], in lower case: ids and names ignore case.
    path: String,
    query: Query,
    tokens: &'a Tokens,
}

impl Api {
    pub(super) async fn acl(&self, head: &Parts, body: &[u8], tokens: &Tokens) -> Result<InlineResponse> {
        route(head.method.as_str(), head.uri.path())?;
        let acls = self.delegate.as_ref().and_then(|delegate| delegate.acls()).filter(|_| !tokens.is_empty());
        let acls = acls.ok_or_else(|| ApiError::new(StatusCode::UNAUTHORIZED, "ACL support disabled"))?;

        let query = Query::parse(head.uri.query().unwrap_or_default())?;
        self.options.check_datacenter(query.non_empty("dc").unwrap_or_default())?;
        check_parameters(&query, acls)?;

        let path = decode(&head.uri.path()[PATH.len()..], false)?.to_ascii_lowercase();
        let request = Request { head, path, query, tokens };
        if head.method == Method::GET {
            self.read_acl(acls, &request).await
        } else {
            write(acls, &request, body).await
        }
    }

    async fn read_acl(&self, acls: &Acls, request: &Request<'_>) -> Result<InlineResponse> {
        let Request { head, path, query, .. } = request;
        let level = (path != OWN_TOKEN).then_some(Level::Read);
        let mut caller = request.authorize(level)?;

        let consistency = consistency(query)?;
        self.prepare_read(consistency).await?;
        if let Some((index, wait)) = query.blocking()? {
            let permit = head.extensions.get::<Admitted>();
            self.wait(&Topic::Prefix(PREFIX.to_owned()), index, wait, consistency != "stale", permit).await?;
            caller = request.authorize(level)?;
        }

        request.learn_key(acls, &caller);
        let index = acls.index();
        let store = acls.store();
        if let Some(primary) = acls.primary().filter(|_| needs_remote_secret(acls, &store, path, &caller)) {
            let response = primary.pass_on(head, AT_PRIMARY, Bytes::new()).await;
            return Ok(self.read_headers(response, index, consistency));
        }

        let found = match path.as_str() {
            "replication" => replication::status(acls),
            EXPORT => replication::export(&store, index, &caller)?,
            _ => Reader { store, keys: acls.keys(), caller: &caller, query }.read(path)?,
        };
        Ok(self.read_headers(json_of(&found, query.flag("pretty")), index, consistency))
    }
}

async fn write(acls: &Acls, request: &Request<'_>, body: &[u8]) -> Result<InlineResponse> {
    let Request { head, path, query, .. } = request;
    let caller = match path.as_str() {
        "login" => None,
        "logout" => Some(request.authorize(None)?),
        _ => Some(request.authorize(Some(Level::Admin))?),
    };
    let change = Change::prepare(acls, &head.method, path, query.flag("import"), body).await?;

    if let Some(primary) = acls.primary() {
        acls.registry.catch_up().await?;
        if change.is_for_primary(&acls.store(), caller.as_deref(), body) {
            return Ok(replication::write(acls, &*primary, head, body).await);
        }
    }

    let caller_key = caller.as_ref().and_then(|caller| request.learn_key(acls, caller));
    let result = change.run(acls, caller.as_deref(), caller_key.as_ref(), body).await?;
    let mut response = json_of(&result, query.flag("pretty"));
    if query.flag(AT_PRIMARY) {
        response.headers.insert(INDEX, acls.index().into());
    }
    Ok(response)
}

fn check_parameters(query: &Query, acls: &Acls) -> Result<()> {
    let is_set = |name: &&str| query.non_empty(name).is_some_and(|value| value != "default");
    let unsupported = ["ns", "partition", "filter"].into_iter().find(is_set);
    if let Some(name) = unsupported.or(query.flag("expanded").then_some("expanded")) {
        return Err(ApiError::bad_request(format!("Invalid query parameter: {name:?} is not supported")));
    }

    if query.flag(AT_PRIMARY) && acls.primary().is_some() {
        let message = "The datacenters disagree on registry.federation.primary_datacenter";
        return Err(ApiError::new(StatusCode::MISDIRECTED_REQUEST, message));
    }
    Ok(())
}

/// Whether the response should hold a secret that only the primary datacenter can open.
fn needs_remote_secret(acls: &Acls, store: &Store, path: &str, caller: &Token) -> bool {
    let accessor = path.strip_prefix("token/").filter(|_| writes_acls(caller));
    let token =
        accessor.and_then(|accessor| store.find_token(accessor)).filter(|token| !token.is_anonymous());
    token.is_some_and(|token| store.is_replica(&token) && acls.keys().open(store, &token.sha256).is_none())
}

impl Request<'_> {
    /// Lets this server open the secrets that were encrypted for `caller`.
    fn learn_key(&self, acls: &Acls, caller: &Token) -> Option<Key> {
        let key = Key::of_caller(caller, &self.head.headers, &self.query).filter(|_| writes_acls(caller));
        key.inspect(|key| acls.key_source.remember(key))
    }

    /// The token that has `level` on the ACLs. Even callers that may do everything else without a token need one,
    /// unless the anonymous token's rules give that level.
    fn authorize(&self, level: Option<Level>) -> Result<Arc<Token>> {
        let mut presented: Vec<_> = self.tokens.presented(&self.head.headers, &self.head.uri).collect();
        if presented.is_empty() {
            presented.extend(self.tokens.anonymous().map(Ok));
        }

        let mut refusal = denied("this request needs a token");
        for token in presented {
            refusal = match (token, level) {
                (Ok(token), Some(level)) if !token.allows(SYSTEM, level, Resource::Acl) => {
                    denied(token.lacks(&format!("{SYSTEM}:{}:acl", level.as_str())).message)
                }
                (Ok(token), _) => return Ok(token),
                (Err(error), _) => refused_token(error),
            };
        }
        Err(refusal)
    }
}

/// Whether the policies of a token that has only scopes allow writing the sessions on `node`.
pub(super) fn writes_sessions(machine: &Machine, token: &Token, node: &str) -> bool {
    let Some(node) = machine.node(node) else { return false };
    // No expiry is judged here.
    let store = Store::new(machine.clone(), Vec::new(), Wall(0));
    let links = store.info(token).unwrap_or_default().links;
    let of_roles =
        links.roles.iter().filter_map(|id| store.get::<Role>(id)).flat_map(|role| role.links.policies);

    let mut rules = Rules::default();
    for policy in of_roles.chain(links.policies).filter_map(|id| store.get::<Policy>(&id)) {
        if policy.datacenters.is_empty() || policy.datacenters.contains(&node.datacenter) {
            rules.merge(&Rules::parse(&policy.rules).unwrap_or_default());
        }
    }
    rules.right("session", &node.name) == Some(Right::Write)
}
