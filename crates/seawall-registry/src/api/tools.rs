//! The endpoints that operators' tools use beside the catalog: maintenance, events, autopilot and metrics.
//!
//! There is no service mesh and there are no network coordinates. Their lists are empty rather than missing, because
//! tools read them along with the catalog.

use http::StatusCode;
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;
use serde_json::json;

use super::access::Limited;
use super::call::{Call, ToolCall};
use super::error::ApiError;
use super::events;
use super::fields::Result;
use super::parse::{maintenance, read_call, required};
use super::query::Query;
use super::response::{json_of, with_content_type};
use super::route::ToolEndpoint;
use super::{Api, autopilot, cluster, encode, stats};
use crate::filter::{Filter, Kind};
use crate::reload;
use crate::result::{ReadQuery, Refinement};
use crate::servers::departure;

const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(super) fn parse(
    method: &str,
    endpoint: ToolEndpoint,
    rest: String,
    query: &Query,
    body: Vec<u8>,
) -> Result<Call> {
    let not_found = |message: String| Err(ApiError::new(StatusCode::NOT_FOUND, message));
    let empty = || read_call(ReadQuery::Empty, query, false);
    Ok(Call::Tool(match endpoint {
        ToolEndpoint::Maintenance => {
            let (enable, reason) = maintenance(query)?;
            ToolCall::SetNodeMaintenance { enable, reason }
        }
        ToolEndpoint::Version => ToolCall::Version,
        ToolEndpoint::Metrics => {
            ToolCall::Metrics { as_prometheus: query.get("format") == Some("prometheus") }
        }
        ToolEndpoint::Reload => ToolCall::Reload,
        ToolEndpoint::EventFire => ToolCall::FireEvent(events::parse_fire(rest, query, body)?),
        ToolEndpoint::EventList => ToolCall::ListEvents(events::parse_list(query)?),
        ToolEndpoint::AutopilotHealth => ToolCall::AutopilotHealth,
        ToolEndpoint::AutopilotState => ToolCall::AutopilotState,
        ToolEndpoint::AutopilotConfiguration if method == "PUT" => autopilot::parse_update(query, &body)?,
        ToolEndpoint::AutopilotConfiguration => ToolCall::AutopilotConfiguration,
        ToolEndpoint::NodeServices => {
            let read = ReadQuery::NodeServices(required("node name", rest)?);
            return read_call(refine(read, query)?, query, false);
        }
        ToolEndpoint::Connect(kind) => {
            required("service name", rest)?;
            return filter(kind, query).and_then(|_| empty());
        }
        ToolEndpoint::ConfigEntries => match rest.split_once('/') {
            Some((kind, name)) => {
                return not_found(format!("Config entry not found for {kind:?} / {name:?}"));
            }
            None => return empty(),
        },
        ToolEndpoint::Coordinates => return empty(),
        ToolEndpoint::NodeCoordinates => {
            return not_found("This registry has no network coordinates".to_owned());
        }
    }))
}

/// Parses `?filter`.
pub(super) fn filter(kind: Kind, query: &Query) -> Result<Option<Filter>> {
    let invalid =
        |reason| ApiError::bad_request(format!("Failed to create boolean expression evaluator: {reason}"));
    query.non_empty("filter").map(|text| Filter::new(kind, text).map_err(invalid)).transpose()
}

/// Adds `?filter` and `?near` to a query. Like Consul, ignores them where they do not apply.
pub(super) fn refine(read: ReadQuery, query: &Query) -> Result<ReadQuery> {
    let Some(kind) = read.filter_kind() else { return Ok(read) };
    Ok(match (filter(kind, query)?, query.non_empty("near")) {
        (None, None) => read,
        (filter, near) => {
            ReadQuery::Refined(Box::new(Refinement { read, filter, near: near.map(str::to_owned) }))
        }
    })
}

impl Api {
    pub(super) async fn execute_tool(
        &self,
        call: ToolCall,
        pretty: bool,
        permit: Option<&Admitted>,
        token: Option<Limited<'_>>,
    ) -> Result<InlineResponse> {
        let registry = &self.registry;
        let body = match call {
            ToolCall::SetNodeMaintenance { enable, reason } => {
                registry.set_node_maintenance(enable, &reason).await?;
                return Ok(InlineResponse::default());
            }
            // An agent handles this call itself.
            ToolCall::Reload => {
                reload::request(registry.reloads.get()).await?;
                return Ok(InlineResponse::default());
            }
            ToolCall::Version => json!({ "HumanVersion": encode::VERSION, "SHA": "seawall", "FIPS": "" }),
            ToolCall::Metrics { as_prometheus } => {
                let text = registry.metrics.scope.encode_text();
                if as_prometheus {
                    return Ok(with_content_type(PROMETHEUS_TEXT, text.into()));
                }
                stats::metrics_json(&text, registry.wall())
            }
            // The rest would describe a private log as if it were the cluster.
            _ if !registry.is_server => {
                return Err(ApiError::bad_request("This endpoint needs a registry server in Raft mode"));
            }
            ToolCall::WanMembers => cluster::wan_members(registry).into(),
            ToolCall::FireEvent(event) => self.fire_event(event).await?,
            ToolCall::ListEvents(query) => return self.list_events(query, pretty, permit, token).await,
            ToolCall::AutopilotHealth => {
                registry.catch_up().await?;
                let health = autopilot::health(registry);
                let status =
                    if health["Healthy"] == true { StatusCode::OK } else { StatusCode::TOO_MANY_REQUESTS };
                return Ok(InlineResponse { status, ..json_of(&health, pretty) });
            }
            ToolCall::AutopilotState => {
                registry.catch_up().await?;
                autopilot::state(registry)
            }
            ToolCall::AutopilotConfiguration => {
                // Operators also read it during an outage.
                if !registry.has_lost_leader() {
                    registry.catch_up().await?;
                }
                autopilot::configuration(&registry.state.machine())
            }
            ToolCall::SetServerCleanup { enable, cas } => registry
                .put(departure::SWITCH_KEY.to_owned(), enable.to_string().into_bytes(), 0, cas)
                .await?
                .into(),
        };
        Ok(json_of(&body, pretty))
    }
}
