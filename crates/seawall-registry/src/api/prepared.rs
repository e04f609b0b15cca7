//! `/v1/query`: prepared queries.

use http::StatusCode;
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;
use serde::Serialize;
use serde_json::{Value, json};

use super::Api;
use super::access::{Limited, mark_filtered, retain_visible};
use super::acl::check_uuid;
use super::call::{QueryCall, QueryRead};
use super::encode::{HealthServiceJson, health_service};
use super::error::ApiError;
use super::fields::{Fields, Result};
use super::limits::{check_identifier, too_large};
use super::query::{Query, consistency};
use super::response::json_of;
use crate::lookup::Execution;
use crate::machine::Topic;
use crate::machine::queries::{
    DnsOptions, Failover, PreparedQuery, QueryCommand, ServiceQuery, Target, Template,
};
use crate::queries::{NAME_BYTES_MAX, template};

/// With the limit on their number, this bounds the memory of all queries.
const BODY_BYTES_MAX: usize = 16 << 10;
/// Datacenters that a query may list. They are tried one after another.
const DATACENTERS_MAX: usize = 64;

/// `rest` is the path after `/v1/query/`, and `None` for `/v1/query`.
pub(super) fn parse(method: &str, rest: Option<String>, query: &Query, body: &[u8]) -> Result<QueryCall> {
    let change = |command| Ok(QueryCall::Change(Box::new(command)));
    let read = |read| Ok(QueryCall::Read { read, consistency: consistency(query)? });
    let Some(rest) = rest else {
        if method == "GET" {
            return read(QueryRead::Stored { id: None, watch: query.blocking()? });
        }
        return match definition(body)? {
            new if query.flag("import") => {
                check_uuid("ID", &new.id)?;
                change(QueryCommand::Create(PreparedQuery { id: new.id.to_ascii_lowercase(), ..new }))
            }
            new if new.id.is_empty() => change(QueryCommand::Create(new)),
            _ => Err(ApiError::internal("ID must be empty when creating a new prepared query")),
        };
    };
    let id = rest.to_ascii_lowercase();
    match (method, rest.rsplit_once('/')) {
        ("GET", Some(("", "execute" | "explain"))) => Err(ApiError::internal("Missing Query ID")),
        ("GET", Some((name, "explain"))) => read(QueryRead::Explain(name.to_owned())),
        ("GET", Some((name, "execute"))) => {
            if query.flag("connect") {
                return Err(no_service_mesh());
            }
            let limit = query.non_empty("limit").map_or(Ok(0), str::parse::<i64>);
            let limit = limit.map_err(|error| ApiError::bad_request(format!("Bad limit: {error}")))?;
            let near = query.get("near").unwrap_or_default().to_owned();
            let agent = query.non_empty("agent").map(str::to_owned);
            read(QueryRead::Execute {
                name: name.to_owned(),
                limit: limit.try_into().unwrap_or(0),
                near,
                agent,
            })
        }
        (_, Some((_, "execute" | "explain"))) => Err(ApiError::method_not_allowed(method, "GET")),
        ("GET", _) => read(QueryRead::Stored { id: Some(id), watch: query.blocking()? }),
        ("PUT", _) => {
            check_identifier("query ID", &id)?;
            change(QueryCommand::Update(PreparedQuery { id, ..definition(body)? }))
        }
        _ => check_identifier("query ID", &id).and_then(|()| change(QueryCommand::Delete { id })),
    }
}

fn no_service_mesh() -> ApiError {
    ApiError::bad_request("Connect is not supported")
}

fn definition(body: &[u8]) -> Result<PreparedQuery> {
    if body.len() > BODY_BYTES_MAX {
        return Err(too_large(BODY_BYTES_MAX));
    }
    let mut fields = Fields::parse(body)?;
    if !fields.string("token")?.is_empty() {
        // Its holder would lend the token's rights to every caller, and the token would be in every backup.
        return Err(ApiError::bad_request(
            "Token is not supported; a query runs with the token of its caller",
        ));
    }
    let mut options = fields.object("template")?.unwrap_or_default();
    let mut dns = fields.object("dns")?.unwrap_or_default();
    let query = PreparedQuery {
        id: fields.string("id")?,
        name: fields.string("name")?,
        session: fields.string("session")?,
        template: Template {
            kind: options.string("type")?,
            regexp: options.string("regexp")?,
            remove_empty_tags: options.flag("removeemptytags")?,
        },
        service: service_query(fields.object("service")?.unwrap_or_default())?,
        dns: DnsOptions { ttl: dns.string("ttl")? },
        ..PreparedQuery::default()
    };
    [fields, options, dns].iter().try_for_each(|fields| fields.finish(&[]))?;
    check_identifier("Session", &query.session)?;
    check_identifier("ID", &query.id)?;
    validate(&query)?;
    Ok(query)
}

fn service_query(mut fields: Fields) -> Result<ServiceQuery> {
    if fields.flag("connect")? {
        return Err(no_service_mesh());
    }
    let mut failover = fields.object("failover")?.unwrap_or_default();
    let target = |mut fields: Fields| {
        let datacenter = fields.string("datacenter")?;
        fields.finish(&[]).map(|()| Target { datacenter })
    };
    let query = ServiceQuery {
        service: fields.string("service")?,
        failover: Failover {
            nearest_n: failover.number("nearestn", u32::MAX.into())?.unwrap_or(0) as usize,
            datacenters: failover.strings("datacenters")?,
            targets: failover.objects("targets")?.into_iter().map(target).collect::<Result<_>>()?,
        },
        only_passing: fields.flag("onlypassing")?,
        ignore_check_ids: fields.strings("ignorecheckids")?,
        near: fields.string("near")?,
        tags: fields.strings("tags")?,
        node_meta: fields.string_map("nodemeta")?,
        service_meta: fields.string_map("servicemeta")?,
    };
    fields.finish(&[]).and(failover.finish(&[])).map(|()| query)
}

/// A missing or conflicting field gets Consul's status 500 and its message.
fn validate(query: &PreparedQuery) -> Result<()> {
    let invalid = |reason: &str| Err(ApiError::internal(format!("Invalid prepared query: {reason}")));
    let (Failover { nearest_n, datacenters, targets }, ttl) = (&query.service.failover, &query.dns.ttl);
    if query.name.len() > NAME_BYTES_MAX || datacenters.len().max(targets.len()) > DATACENTERS_MAX {
        return Err(ApiError::bad_request(format!(
            "A query may have a Name of at most {NAME_BYTES_MAX} bytes, and {DATACENTERS_MAX} datacenters"
        )));
    }
    if query.name.is_empty() && !query.is_template() && query.session.is_empty() {
        return invalid("Must be bound to a session");
    }
    if query.service.service.is_empty() {
        return invalid("Must provide a Service name to query");
    }
    if !targets.is_empty() && (*nearest_n > 0 || !datacenters.is_empty()) {
        return invalid("Targets cannot be populated with NearestN or Datacenters");
    }
    if let Some(Err(reason)) = (!ttl.is_empty()).then(|| seawall_policy::duration::parse(ttl)) {
        return Err(ApiError::bad_request(format!("Invalid prepared query: Bad DNS TTL '{ttl}': {reason}")));
    }
    if let Some(Err(reason)) = query.is_template().then(|| template::render(query, &query.name)) {
        return Err(ApiError::bad_request(format!("failed compiling template: {reason}")));
    }
    Ok(())
}

fn encode(query: &PreparedQuery) -> Value {
    let mut value = json!(query);
    (value["Token"], value["Service"]["Connect"]) = ("".into(), false.into());
    value
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ExecutionJson<'a> {
    service: &'a str,
    nodes: Vec<HealthServiceJson<'a>>,
    #[serde(rename = "DNS")]
    dns: DnsOptions,
    datacenter: &'a str,
    failovers: u32,
    #[serde(flatten)]
    meta: Value,
}

fn encode_execution(result: &Execution, meta: Value) -> ExecutionJson<'_> {
    ExecutionJson {
        service: &result.service,
        nodes: result.instances.iter().map(health_service).collect(),
        dns: DnsOptions { ttl: result.dns_ttl.clone() },
        datacenter: &result.datacenter,
        failovers: result.failovers,
        meta,
    }
}

fn check_visible(query: &PreparedQuery, filter: Option<Limited<'_>>) -> Result<()> {
    filter.map_or(Ok(()), |filter| filter.read_query(query))
}

impl Api {
    pub(super) async fn prepared_query(
        &self,
        call: QueryCall,
        pretty: bool,
        permit: Option<&Admitted>,
        filter: Option<Limited<'_>>,
    ) -> Result<InlineResponse> {
        let registry = &*self.registry;
        let (read, consistency) = match call {
            QueryCall::Read { read, consistency } => (read, consistency),
            QueryCall::Change(command) => {
                return Ok(match *command {
                    QueryCommand::Create(query) => {
                        json_of(&json!({ "ID": registry.create_query(query).await? }), pretty)
                    }
                    command => registry.change_query(command).await.map(|()| InlineResponse::default())?,
                });
            }
        };
        self.prepare_read(consistency).await?;
        if let QueryRead::Stored { watch: Some((index, wait)), .. } = read {
            self.wait(&Topic::Queries, index, wait, consistency != "stale", permit).await?;
        }
        // Read the index first, so a blocking query on it misses no later change.
        let (index, _) = registry.index_of(&Topic::Queries);
        // Consul repeats the headers in these bodies. The index is 0 because neither request can block.
        let contact =
            if consistency == "stale" { registry.last_contact_ms().saturating_mul(1_000_000) } else { 0 };
        let mut meta = json!({
            "Index": 0, "LastContact": contact, "KnownLeader": registry.has_leader(), "ConsistencyLevel": consistency
        });
        let not_found = || ApiError::new(StatusCode::NOT_FOUND, "Query not found");
        let response = match read {
            QueryRead::Stored { id: None, .. } => {
                let mut all: Vec<_> = registry.state.machine().prepared_queries().cloned().collect();
                let is_filtered = retain_visible(&mut all, filter, |filter, query| filter.lists_query(query));
                let list: Value = all.iter().map(|query| encode(query)).collect();
                mark_filtered(json_of(&list, pretty), filter, is_filtered)
            }
            QueryRead::Stored { id: Some(id), .. } => {
                let query = registry.state.machine().prepared_query(&id).cloned().ok_or_else(not_found)?;
                check_visible(&query, filter)?;
                json_of(&json!([encode(&query)]), pretty)
            }
            QueryRead::Explain(name) => {
                let query =
                    registry.resolve_query(&name).map_err(ApiError::internal)?.ok_or_else(not_found)?;
                check_visible(&query, filter)?;
                meta["Query"] = encode(&query);
                json_of(&meta, pretty)
            }
            QueryRead::Execute { name, limit, near, agent } => {
                let lookup =
                    self.delegate.as_ref().and_then(|delegate| delegate.lookup()).unwrap_or(registry);
                let result =
                    lookup.execute("", &name).await.map_err(|error| ApiError::internal(error.to_string()))?;
                let mut result = result.ok_or_else(not_found)?;
                if let Some(scoped) = filter.filter(|filter| !filter.has_rules()) {
                    scoped.read_instance(&result.service)?;
                }
                let is_filtered = retain_visible(&mut result.instances, filter, Limited::sees_instance);
                let is_near_agent = |_: &String| {
                    registry
                        .resolve_query(&name)
                        .ok()
                        .flatten()
                        .is_some_and(|query| query.service.near == "_agent")
                };
                if let Some(near) =
                    Some(near).filter(|near| !near.is_empty()).or_else(|| agent.filter(is_near_agent))
                {
                    registry.order(&mut result, &near);
                }
                if limit > 0 {
                    result.instances.truncate(limit);
                }
                mark_filtered(json_of(&encode_execution(&result, meta), pretty), filter, is_filtered)
            }
        };
        Ok(self.read_headers(response, index, consistency))
    }
}
