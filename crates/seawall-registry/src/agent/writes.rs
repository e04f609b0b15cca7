//! Clients' changes to the local services and checks.
//!
//! The servers judge a change before it is made, so a refused one leaves nothing to undo. A service keeps the token
//! that registered it, as a key of the private registry, whose keys no request can reach.

use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{Method, StatusCode};
use seawall_net::access::Grant;
use seawall_net::exchange::InlineResponse;
use serde_json::{Value, json};

use super::Agent;
use super::callers::HEARTBEAT_AGE_MAX;
use super::diff::{self, Id};
use super::heartbeat::Standing;
use super::upstream::{Secret, is_refusal};
use crate::api::call::{Call, ToolCall};
use crate::api::error::ApiError;
use crate::api::transaction::OPERATIONS_MAX;
use crate::machine::{CheckSpec, Command, Machine};

/// Followed by a service's id.
pub(super) const TOKEN_PREFIX: &str = "token/";
/// After this long, the caller's scopes alone decide.
const JUDGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The token that registered a service, if its caller had one.
pub(super) fn token_of(machine: &Machine, service: &str) -> Secret {
    let entry = machine.key(&format!("{TOKEN_PREFIX}{service}"))?;
    Some(Arc::from(String::from_utf8_lossy(&entry.value)))
}

impl Agent {
    /// `token` is what the servers see, and `presented` the caller's own.
    pub(super) async fn write(
        &self,
        head: &Parts,
        body: Vec<u8>,
        grant: &Grant,
        token: &Secret,
        presented: Option<String>,
    ) -> Result<InlineResponse, ApiError> {
        let request = self.api.parse(head, body)?;
        let is_heartbeat = matches!(request.call, Call::UpdateCheck { .. });
        let age_max = if is_heartbeat { HEARTBEAT_AGE_MAX } else { Duration::ZERO };
        let caller = self.caller(grant, token, age_max).await?;

        // The servers' refusal could name a service that the caller may not read.
        self.api.authorize_as(&request.call, grant, &caller).await?;
        if matches!(request.call, Call::Tool(ToolCall::Reload)) {
            return self.request_reload().await;
        }
        if let Some(refusal) = self.refusal(&request.call, token).await {
            return Ok(refusal);
        }
        let key = match &request.call {
            Call::RegisterService { service, .. } => Some(format!("{TOKEN_PREFIX}{}", service.id)),
            _ => None,
        };
        let _writing = self.writing.read().await;
        let marks = self.marks_replaced_by(&request.call);
        let response = Box::pin(self.api.run_as(request, grant, &caller, None)).await?;
        for key in marks {
            self.local.propose(Command::Delete { key, cas: None }).await?;
        }

        let Some(key) = key else { return Ok(response) };
        let stored = self.local.state.machine().key(&key).map(|entry| entry.value.to_vec());
        let command = match presented.map(String::into_bytes) {
            value if value == stored => return Ok(response),
            Some(value) => Command::Put { key, value, flags: 0, cas: None },
            None => Command::Delete { key, cas: None },
        };
        self.local.propose(command).await?;
        Ok(response)
    }

    /// The local state, in which each service has its token. Forgets the tokens of removed services.
    pub(super) async fn settled_state(&self) -> Machine {
        let _writing = self.writing.write().await;
        let machine = self.local.state.machine().clone();
        let is_unused = |key: &String| machine.service(&self.node.name, &key[TOKEN_PREFIX.len()..]).is_none();
        let unused: Vec<_> =
            machine.keys(TOKEN_PREFIX).map(|(key, _)| key.to_string()).filter(is_unused).collect();
        for key in unused {
            drop(self.local.propose(Command::Delete { key, cas: None }).await);
        }
        machine
    }

    /// The servers' response, if they would not let `token` make this change. They judge a transaction that cannot
    /// succeed, because they check its rights and their limits first.
    async fn refusal(&self, call: &Call, token: &Secret) -> Option<InlineResponse> {
        let is_registration = matches!(call, Call::RegisterService { .. } | Call::RegisterCheck(_));
        let records = self.records_to_judge(call, token, is_registration);
        if records.is_empty() {
            return None;
        }
        let body = diff::dry_run(records.into_iter().take(OPERATIONS_MAX), &self.node.name).into();
        let response = tokio::select! {
            sent = self.upstream.send(token, Method::PUT, "/v1/txn", body, JUDGE_TIMEOUT) => sent.ok()?,
            () = self.upstream.until_away(true) => return None,
        };
        let is_refused = match response.status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => true,
            StatusCode::CONFLICT => false,
            // While the node is refused, the status has the better explanation.
            _ if matches!(*self.standing.borrow(), Standing::Refused(_)) => false,
            _ => is_registration && is_refusal(&response),
        };
        is_refused.then_some(response)
    }

    /// Records that need the same rights, and as much room, as `call`.
    fn records_to_judge(&self, call: &Call, token: &Secret, is_registration: bool) -> Vec<(Id, Value)> {
        let (machine, node) = (self.local.state.machine(), &self.node.name);
        let service =
            |id: &str, name: &str| (Id::Service(id.to_owned()), json!({ "ID": id, "Service": name }));
        let check = |id: &str, service: &str| {
            (Id::Check(id.to_owned()), json!({ "CheckID": id, "Name": id, "ServiceID": service }))
        };
        // A service's own token was judged with its registration, so its heartbeats need no request.
        let is_own =
            |id: &str| !is_registration && *token == token_of(&machine, id).or(self.upstream.default_token());
        let existing_service = |id: &str| {
            machine.service(node, id).filter(|_| !is_own(id)).map(|found| service(id, &found.name))
        };
        let node_check = |id: &str| (!is_own("")).then(|| check(id, ""));
        let existing_check = |id: &str| match machine.check(node, id)?.service_id.as_str() {
            "" => node_check(id),
            service => existing_service(service),
        };
        let new_check = |spec: &CheckSpec| {
            let is_moved = machine.check(node, &spec.id).is_some_and(|old| old.service_id != spec.service_id);
            [check(&spec.id, &spec.service_id)]
                .into_iter()
                .chain(existing_check(&spec.id).filter(|_| is_moved))
        };
        match call {
            Call::RegisterService { service: new, checks, .. } => {
                let replaced = existing_service(&new.id).filter(|(_, old)| old["Service"] != new.name);
                let services = [service(&new.id, &new.name)].into_iter().chain(replaced);
                services.chain(checks.iter().flat_map(new_check)).collect()
            }
            Call::RegisterCheck(spec) => {
                existing_service(&spec.service_id).into_iter().chain(new_check(spec)).collect()
            }
            Call::DeregisterService(id) | Call::SetMaintenance { id, .. } => {
                Vec::from_iter(existing_service(id))
            }
            Call::DeregisterCheck(id) | Call::UpdateCheck { id, .. } => Vec::from_iter(existing_check(id)),
            Call::Tool(ToolCall::SetNodeMaintenance { .. }) => {
                Vec::from_iter(node_check("_node_maintenance"))
            }
            _ => Vec::new(),
        }
    }
}
