//! Consul's HTTP API: parse, call, encode.
//!
//! [`mod@parse`] turns bytes into a [`Call`] without looking at any state, [`Registry`] carries it out,
//! [`encode`] writes Consul's JSON. This file is the thread through the three, with the headers every answer
//! bears. Reads that have to wait for nobody are answered where they arrive ([`Exchange`]), all else by the router.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use seawall_net::admission::Admitted;
use seawall_net::body::{BodyError, whole};
use seawall_net::exchange::{Exchange, Finish, Head, Next, Out, Step, Upstream};
use seawall_policy::Mono;
use seawall_policy::inflight::Limit;

pub mod answers;
pub mod bodies;
mod cluster;
pub mod encode;
pub mod fields;
pub mod parse;
pub mod query;
pub mod refusal;
pub mod route;
pub mod session;
pub mod transaction;

use answers::Answers;
use parse::{Call, Request, Rules, parse, too_large};
use refusal::Refusal;

use crate::machine::Topic;
use crate::machine::transaction::Operation;
use crate::read::Read;
use crate::service::{Denied, Registry};

const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const CONSISTENCY: HeaderName = HeaderName::from_static("x-consul-effective-consistency");
const CONTENT_HASH: HeaderName = HeaderName::from_static("x-consul-contenthash");
const REASON: HeaderName = HeaderName::from_static("x-consul-reason");
const NOSNIFF: HeaderName = HeaderName::from_static("x-content-type-options");
const CSP: HeaderName = HeaderName::from_static("content-security-policy");
const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";
/// How long a client may take to send its body.
const BODY_PATIENCE: Duration = Duration::from_secs(10);
/// The same for a backup: the largest at 2 MB a second.
const BACKUP_PATIENCE: Duration = Duration::from_secs(600);
/// Backups read or restored at a time: each is in memory as a whole, and may have a gibibyte.
const BACKUPS_MAX: usize = 1;

/// Answers every request of the port, and is all each of them needs.
pub struct Api {
    registry: Arc<Registry>,
    rules: Rules,
    answers: Answers,
    /// Backups being read or restored.
    backups: Limit,
}

impl Exchange for Api {
    type Held = Infallible;

    fn on_head(&self, head: &Head<'_>, _: Mono, out: &mut Out) -> Next<Infallible> {
        let query = head.query.unwrap_or_default();
        // Looked at before it is parsed: what goes to the router is parsed there.
        let may_wait = query.contains("index=") || !(query.contains("stale") || self.registry.knows_all());
        if head.method != Method::GET || may_wait {
            return Next::General;
        }
        match parse("GET", head.path, query, Vec::new(), &self.rules) {
            Ok(Request { call: Call::Read { read, watch: None, consistency, raw }, pretty })
                if (consistency == "stale" && self.registry.has_state()) || self.registry.knows_all() =>
            {
                *out = self.read(&read, consistency, raw, pretty);
                Next::Replied
            }
            _ => Next::General,
        }
    }

    fn on_upstream(&self, held: &mut Infallible, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }

    fn on_end(&self, held: Infallible, _: Finish, _: Mono) {
        match held {}
    }
}

async fn answer(State(api): State<Arc<Api>>, request: axum::extract::Request) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let method = parts.method.as_str();
    let (path, query) = (parts.uri.path(), parts.uri.query().unwrap_or_default());
    if parts.method == Method::OPTIONS {
        // No endpoint takes it, so routing always refuses, and a 405 lists the methods.
        let mut response =
            route::route(method, path).err().map(|refusal| refuse(&refusal)).unwrap_or_default();
        if let Some(allow) = response.headers.remove(ALLOW) {
            response = Out::default();
            response.headers.insert(ALLOW, allow);
        }
        return response.into();
    }
    let (_place, patience) = match path == route::SNAPSHOT {
        true => match api.backups.admit() {
            Ok(place) => (Some(place), BACKUP_PATIENCE),
            Err(_) => {
                let text = "Another backup is being read or restored at this node; try again when it is done";
                return refuse(&Refusal::new(StatusCode::TOO_MANY_REQUESTS, text)).into();
            }
        },
        false => (None, BODY_PATIENCE),
    };
    let body = match receive(body, &parts.headers, api.rules.body_max(path), patience).await {
        Ok(body) => body,
        // Who sends too much to the wrong place should hear of the place.
        Err(refusal) => return refuse(&route::route(method, path).err().unwrap_or(refusal)).into(),
    };
    let done = match parse(method, path, query, body, &api.rules) {
        Ok(request) => api.call(request, parts.extensions.get::<Admitted>()).await,
        Err(refusal) => Err(refusal),
    };
    done.unwrap_or_else(|refusal| refuse(&refusal)).into()
}

impl Api {
    /// The API of a registry.
    pub fn new(registry: Arc<Registry>, rules: Rules) -> Arc<Api> {
        Arc::new(Api { registry, rules, answers: Answers::default(), backups: Limit::new(BACKUPS_MAX) })
    }

    /// What answers all that [`Exchange::on_head`] does not.
    pub fn router(self: Arc<Api>) -> Router {
        // One entry: Consul's prefixes ("everything after /v1/kv/ is the key") are no path patterns.
        Router::new().fallback(answer).with_state(self)
    }

    async fn call(&self, request: Request, place: Option<&Admitted>) -> Result<Out, Refusal> {
        let (registry, me, pretty) = (&self.registry, &self.registry.me, request.pretty);
        let said = |done: bool| Ok(json(encode::json(&done, pretty)));
        match request.call {
            Call::RegisterService { service, checks, replace } => {
                registry.register_service(service, checks, replace).await?;
            }
            Call::DeregisterService(id) => registry.deregister_service(&id).await?,
            Call::Maintain { id, enable, reason } => registry.maintain(&id, enable, &reason).await?,
            Call::RegisterCheck(check) => registry.register_check(check).await?,
            Call::DeregisterCheck(id) => registry.deregister_check(&id).await?,
            Call::Report { id, status, output } => registry.report(&id, status, output).await?,
            Call::CatalogRegister(registration) => {
                return said(registry.register(registration).await.map(|()| true)?);
            }
            Call::CatalogDeregister(command) => {
                return said(registry.deregister(command).await.map(|()| true)?);
            }
            Call::Put { key, value, flags, cas } => {
                return said(registry.put(key, value, flags, cas).await?);
            }
            Call::Acquire { key, value, flags, session } => {
                return said(registry.acquire(key, value, flags, session).await?);
            }
            Call::Release { key, value, flags, session } => {
                return said(registry.release(key, value, flags, session).await?);
            }
            Call::Delete { key, cas } => return said(registry.delete(key, cas).await?),
            Call::DeleteTree(prefix) => return said(registry.delete_tree(prefix).await.map(|()| true)?),
            Call::CreateSession(spec) => {
                return Ok(json(session::created(&registry.create_session(spec).await?, pretty)));
            }
            Call::DestroySession(id) => return said(registry.destroy_session(id).await.map(|()| true)?),
            Call::RenewSession(id) => {
                return Ok(json(session::list(&[registry.renew_session(&id).await?], pretty)));
            }
            Call::Transact { operations, consistency } => {
                return self.transact(operations, consistency, pretty).await;
            }
            Call::RaftConfiguration => {
                let configuration = cluster::configuration(registry);
                return Ok(json(encode::json(&configuration, pretty)));
            }
            Call::RemoveMember(which) => {
                let which = which.unwrap_or_else(|| registry.cluster().me.to_string());
                registry.remove_member(&which).await?;
            }
            Call::HandOver(to) => {
                registry.hand_over(to).await?;
                return Ok(json(encode::json(&serde_json::json!({ "Success": true }), pretty)));
            }
            Call::Join(address) => registry.join(&address)?,
            Call::Snapshot { consistency } => {
                self.prepare_read(consistency).await?;
                // Before the state: whoever waits beyond this index misses nothing that came after.
                let index = registry.index();
                let backup = typed("application/octet-stream", registry.snapshot().await?);
                return Ok(self.read_headers(backup, index, consistency));
            }
            Call::Restore(backup) => registry.restore(backup).await?,
            Call::AgentServices => {
                registry.catch_up().await?;
                return Ok(json(encode::agent_services(&registry.agent_services(), me, pretty)));
            }
            Call::AgentChecks => {
                registry.catch_up().await?;
                return Ok(json(encode::agent_checks(&registry.agent_checks(), pretty)));
            }
            Call::AgentSelf => {
                let agent = encode::agent_self(me, &registry.own_node(), cluster::member(registry));
                return Ok(json(encode::json(&agent, pretty)));
            }
            Call::AgentMembers => {
                return Ok(json(encode::json(&cluster::members(registry), pretty)));
            }
            Call::Datacenters => return Ok(json(encode::json(&[&me.datacenter], pretty))),
            Call::Leader => return Ok(json(encode::json(&cluster::leader(&registry.cluster()), pretty))),
            Call::Peers => return Ok(json(encode::json(&cluster::peers(&registry.cluster()), pretty))),
            Call::AgentService { id, hash, wait } => {
                registry.catch_up().await?;
                return self.agent_service(&id, hash.as_deref(), wait, pretty, place).await;
            }
            Call::AgentHealthByName { name, as_text } => {
                registry.catch_up().await?;
                return Ok(self.health_by_name(&name, as_text, pretty));
            }
            Call::AgentHealthById { id, as_text } => {
                registry.catch_up().await?;
                return Ok(self.health_by_id(&id, as_text, pretty));
            }
            Call::Read { read, watch, consistency, raw } => {
                self.prepare_read(consistency).await?;
                if let Some((index, wait)) = watch {
                    let is_stale = consistency == "stale";
                    // The client has seen a later state than this server has: a short wait beats going back in time.
                    if is_stale && index > registry.index() {
                        drop(registry.catch_up().await);
                    }
                    self.wait(&read.topic(), index, wait, !is_stale, place).await?;
                }
                return Ok(self.read(&read, consistency, raw, pretty));
            }
        }
        Ok(Out::default())
    }

    /// Returns once this server's state is as current as the client asked.
    async fn prepare_read(&self, consistency: &str) -> Result<(), Denied> {
        match consistency {
            "stale" if self.registry.has_state() => Ok(()),
            "stale" => self.registry.catch_up_briefly().await,
            _ => self.registry.catch_up().await,
        }
    }

    async fn transact(
        &self,
        operations: Vec<Operation>,
        consistency: &'static str,
        pretty: bool,
    ) -> Result<Out, Refusal> {
        self.prepare_read(consistency).await?;
        // Before the transaction: whoever waits beyond this index misses nothing that came after.
        let index = self.registry.index();
        let (status, body) = transaction::result(&self.registry.transact(operations).await?, pretty);
        Ok(self.read_headers(Out { status, ..json(body) }, index, consistency))
    }

    /// Waits until the topic is beyond `index`, or for `wait` and a little more. With `needs_leader` it fails
    /// when the leader stays lost, because a server that is cut off cannot know that nothing has changed.
    async fn wait(
        &self,
        topic: &Topic,
        index: u64,
        wait: Duration,
        needs_leader: bool,
        place: Option<&Admitted>,
    ) -> Result<(), Refusal> {
        let registry = &self.registry;
        // An index from a future we do not know, as after a restored backup: the client must learn the new one.
        let still = || {
            let (now, newest) = registry.index_of(topic);
            now <= index && index <= newest
        };
        if !still() {
            return Ok(());
        }
        // From here on this is a watcher, and counted as one.
        if let Some(place) = place {
            place.release();
        }
        let full = |_| {
            let text = "Too many clients are waiting for changes; try again, or ask another registry node";
            Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text)
        };
        registry.wait_while(topic, registry.jittered(wait), needs_leader, still).await.map_err(full)?;
        if needs_leader && registry.has_lost_leader() {
            registry.catch_up_briefly().await?;
        }
        Ok(())
    }

    fn read(&self, read: &Read, consistency: &'static str, raw: bool, pretty: bool) -> Out {
        let (index, response) = if raw {
            let (index, view) = self.registry.look(read);
            (index, raw_value(encode::raw(&view)))
        } else {
            let (index, answer) = self.answers.get(&self.registry, read, pretty);
            (index, Out { status: answer.status, ..json(answer.body) })
        };
        self.read_headers(response, index, consistency)
    }

    /// What Consul's clients look for on everything that was read.
    fn read_headers(&self, mut response: Out, index: u64, consistency: &'static str) -> Out {
        let (headers, is_led) = (&mut response.headers, self.registry.has_leader());
        headers.insert(INDEX, HeaderValue::from(index));
        // Whoever asked a majority just now is not old at all.
        let contact = if consistency == "stale" { self.registry.last_contact_ms() } else { 0 };
        headers.insert(LAST_CONTACT, HeaderValue::from(contact));
        headers.insert(KNOWN_LEADER, HeaderValue::from_static(if is_led { "true" } else { "false" }));
        headers.insert(CONSISTENCY, HeaderValue::from_static(consistency));
        response
    }

    async fn agent_service(
        &self,
        id: &str,
        known: Option<&str>,
        wait: Duration,
        pretty: bool,
        place: Option<&Admitted>,
    ) -> Result<Out, Refusal> {
        let registry = &self.registry;
        let end = registry.now() + registry.jittered(wait);
        let mut name = None;
        let (hash, body) = loop {
            // The index before the service, so that no change falls between. The service's index grows with
            // every change of it, and of its checks as well: hence the loop.
            let index = name.as_ref().map(|name| registry.index_of(name).0);
            let unknown = || Refusal::new(StatusCode::NOT_FOUND, format!("unknown service ID: {id}"));
            let service = registry.agent_service(id).ok_or_else(unknown)?.service;
            let (hash, body) = encode::agent_service_hashed(&service, &registry.me, pretty);
            let left = end.since(registry.now());
            if known != Some(hash.as_str()) || left.is_zero() || registry.is_stopping() {
                break (hash, body);
            }
            let topic = Topic::Service(service.name.clone());
            match index {
                Some(index) if name.as_ref() == Some(&topic) => {
                    self.wait(&topic, index, left, true, place).await?
                }
                _ => name = Some(topic),
            }
        };
        let mut response = json(body);
        if let Ok(hash) = HeaderValue::from_str(&hash) {
            response.headers.insert(CONTENT_HASH, hash);
        }
        Ok(response)
    }

    fn health_by_name(&self, name: &str, as_text: bool, pretty: bool) -> Out {
        let me = &self.registry.me;
        let ids = self.registry.agent_services();
        let of_name =
            ids.iter().filter(|s| s.name == name).filter_map(|s| self.registry.agent_service(&s.id));
        let each: Vec<_> = of_name.map(|instance| encode::agent_health(&instance, me)).collect();
        let absent = (StatusCode::NOT_FOUND, format!("ServiceName {name} Not Found"));
        let worst = each.iter().max_by_key(|(status, ..)| severity(*status));
        let (status, word) = worst.map_or(absent, |(status, word, _)| (*status, (*word).to_owned()));
        let bodies: Vec<_> = each.into_iter().map(|(.., body)| body).collect();
        health(status, word, as_text, encode::json(&bodies, pretty))
    }

    fn health_by_id(&self, id: &str, as_text: bool, pretty: bool) -> Out {
        let (status, word, body) = match self.registry.agent_service(id) {
            Some(instance) => {
                let (status, word, body) = encode::agent_health(&instance, &self.registry.me);
                (status, word.to_owned(), body)
            }
            None => {
                let nothing =
                    serde_json::json!({"AggregatedStatus": "critical", "Service": null, "Checks": []});
                (StatusCode::NOT_FOUND, format!("ServiceId {id} not found"), nothing)
            }
        };
        health(status, word, as_text, encode::json(&body, pretty))
    }
}

/// 200 before 429 before 503: the order of health, not of numbers.
fn severity(status: StatusCode) -> u8 {
    match status {
        StatusCode::OK => 0,
        StatusCode::TOO_MANY_REQUESTS => 1,
        _ => 2,
    }
}

fn health(status: StatusCode, word: String, as_text: bool, body: Bytes) -> Out {
    let reason = HeaderValue::from_str(&word);
    let mut response = Out { status, ..if as_text { typed(TEXT, word.into()) } else { json(body) } };
    if let Ok(reason) = reason {
        response.headers.insert(REASON, reason);
    }
    response
}

fn typed(kind: &'static str, body: Bytes) -> Out {
    let mut response = Out { body, ..Out::default() };
    response.header(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// A JSON answer; without a type where there is no body.
fn json(body: Bytes) -> Out {
    if body.is_empty() { Out::default() } else { typed(JSON, body) }
}

/// A value as it was written. It may be a web page of anyone's: browsers must neither guess nor run it.
fn raw_value(value: Option<Bytes>) -> Out {
    let Some(value) = value else {
        return Out { status: StatusCode::NOT_FOUND, ..Out::default() };
    };
    let mut response = typed("text/plain", value);
    response.headers.insert(NOSNIFF, HeaderValue::from_static("nosniff"));
    response.headers.insert(CSP, HeaderValue::from_static("sandbox"));
    response
}

fn refuse(refusal: &Refusal) -> Out {
    let mut response = Out { status: refusal.status, ..typed(TEXT, refusal.text.clone().into()) };
    if let Some(allow) = refusal.allow.and_then(|methods| format!("OPTIONS,{methods}").try_into().ok()) {
        response.headers.insert(ALLOW, allow);
    }
    response
}

/// All of the body, if it is at most `max` bytes and comes in time.
async fn receive(
    body: Body,
    headers: &HeaderMap,
    max: usize,
    patience: Duration,
) -> Result<Vec<u8>, Refusal> {
    match tokio::time::timeout(patience, whole(headers, body, max)).await {
        Ok(Ok(bytes)) => Ok(bytes.into()),
        Ok(Err(BodyError::TooLarge)) => Err(too_large(max)),
        Ok(Err(BodyError::Broken)) => Err(Refusal::bad("The request body broke off")),
        Err(_) => Err(Refusal::new(StatusCode::REQUEST_TIMEOUT, "The request body did not arrive in time")),
    }
}
