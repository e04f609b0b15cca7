//! Handles the requests under `/eureka` and `/eureka/v2`.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, VARY};
use http::request::Parts;
use http::{HeaderName, HeaderValue, StatusCode};
use parking_lot::Mutex;
use seawall_net::access::{Grant, Level};
use seawall_net::exchange::InlineResponse;
use seawall_net::page::origin::is_cross_origin;
use serde_json::Value;

use super::instance::{Instance, UNKNOWN, lease_id, parse_status, service_id};
use super::listing::{self, Attribute, Entry, Item};
use super::{Format, gzip, xml};
use crate::api::error::ApiError;
use crate::api::query::{Query, decode};
use crate::api::response::{JSON, with_content_type};
use crate::caller::Caller;
use crate::gossip::claim::{Key, Slot};
use crate::gossip::node::{Cause, Node};
use crate::gossip::scope;
use crate::machine::Status;

type Result<T = InlineResponse> = std::result::Result<T, ApiError>;

/// An encoded listing, with the version and the number of recent changes at which it was made.
type Cached = Mutex<Option<((u64, usize), Bytes)>>;

pub(crate) struct Eureka {
    node: Arc<Node>,
    /// The full listing and the delta, in each format, plain and compressed.
    cache: [[[Cached; 2]; 2]; 2],
}

const UNKNOWN_PATH: &str = "Not a supported path of Eureka's API";

fn not_found() -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, "")
}

fn header(head: &Parts, name: HeaderName) -> String {
    let values = head.headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.collect::<Vec<_>>().join(",").to_ascii_lowercase()
}

fn parse_body(head: &Parts, body: &[u8]) -> Result<Value> {
    let invalid = |error: &dyn std::fmt::Display| ApiError::bad_request(format!("Invalid instance: {error}"));
    let body = gzip::decode(&header(head, CONTENT_ENCODING), body)?;
    let text =
        str::from_utf8(&body).map_err(|error| invalid(&error))?.trim_start_matches('\u{feff}').trim_start();
    let content_type = header(head, CONTENT_TYPE);
    if content_type.contains("xml") || (!content_type.contains("json") && text.starts_with('<')) {
        xml::parse(text).map_err(|error| invalid(&error))
    } else {
        serde_json::from_str(text).map_err(|error| invalid(&error))
    }
}

impl Eureka {
    pub(crate) fn new(node: Arc<Node>) -> Eureka {
        Eureka { node, cache: Default::default() }
    }

    pub(crate) async fn handle(&self, head: &Parts, body: &[u8], grant: &Grant) -> Result {
        match self.route(head, body, grant).await {
            // Java's clients decode any body as an instance, and do not register again if that fails.
            Err(error) if error.status == StatusCode::NOT_FOUND && error.message != UNKNOWN_PATH => {
                Ok(InlineResponse { status: error.status, ..InlineResponse::default() })
            }
            result => result,
        }
    }

    async fn route(&self, head: &Parts, body: &[u8], grant: &Grant) -> Result {
        let segments = head.uri.path().split('/').filter(|segment| !segment.is_empty()).skip(1);
        let segments = segments.map(|segment| decode(segment, false)).collect::<Result<Vec<_>>>()?;
        let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
        let path = segments.strip_prefix(&["v2"]).unwrap_or(&segments);
        let allowed = match path {
            ["apps"] | ["apps", "delta"] | ["instances" | "vips" | "svips", _] => "GET",
            ["apps", _] => "GET,POST",
            ["apps", _, _] => "GET,PUT,DELETE",
            ["apps", _, _, "status"] => "PUT,DELETE",
            ["apps", _, _, "metadata"] => "PUT",
            _ => return Err(ApiError::new(StatusCode::NOT_FOUND, UNKNOWN_PATH)),
        };
        let method = head.method.as_str();
        if !allowed.split(',').any(|allowed| allowed == method) {
            return Err(ApiError::method_not_allowed(method, allowed));
        }
        // A browser adds the Basic credentials that it has cached to a form of any site.
        if method != "GET" && is_cross_origin(&head.headers) {
            return Err(ApiError::new(
                StatusCode::FORBIDDEN,
                "A web page of another origin may not change instances",
            ));
        }
        match (method, path) {
            ("GET", _) => {
                let format = if header(head, ACCEPT).contains("json") { Format::Json } else { Format::Xml };
                self.node.require_joined()?;
                let is_listing = matches!(path, ["apps"] | ["apps", "delta"]);
                let is_gzip = is_listing && gzip::is_accepted(&header(head, ACCEPT_ENCODING));
                let body = match is_listing {
                    true => self.listing(path.len() == 2, format, is_gzip, grant),
                    false => self.read(path, format, grant)?,
                };
                let mut response =
                    with_content_type(if format == Format::Json { JSON } else { "application/xml" }, body);
                response.headers.insert(VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
                if is_gzip {
                    response.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
                }
                Ok(response)
            }
            (_, [_, app, id, rest @ ..]) => {
                let query = Query::parse(head.uri.query().unwrap_or_default())?;
                self.change(method, (app, id), rest.first().copied(), &query, grant).await?;
                Ok(InlineResponse::default())
            }
            _ => {
                let now = self.node.registry.wall().0;
                self.register(Instance::parse(path[1], &parse_body(head, body)?["instance"], now)?, grant)
                    .await?;
                Ok(InlineResponse { status: StatusCode::NO_CONTENT, ..InlineResponse::default() })
            }
        }
    }

    fn read(&self, path: &[&str], format: Format, grant: &Grant) -> Result<Bytes> {
        let (mut items, version): (Vec<Item>, _) = {
            let listing = &self.node.view().listing;
            let items = match path {
                ["apps", app] => listing.app(app),
                ["apps", app, id] => listing
                    .instance(app, id)
                    .map(|entry| (entry, listing::Action::Added))
                    .into_iter()
                    .collect(),
                ["instances", id] => listing.with(Attribute::Id, (*id).to_owned()),
                ["vips", vip] => listing.with(Attribute::Vip, vip.to_ascii_lowercase()),
                _ => listing.with(Attribute::SecureVip, path[1].to_ascii_lowercase()),
            };
            (items, listing.version)
        };
        items.retain(|(entry, _)| scope::allows(grant, Level::Read, &entry.service));
        if let ["apps", app, ..] = path
            && items.is_empty()
        {
            scope::require(grant, Level::Read, &app.to_ascii_lowercase())?;
        }
        if let ["vips" | "svips", _] = path {
            let hash = listing::hash_of(&items);
            return Ok(listing::applications(items, version, &hash, format).into());
        }
        let ((entry, action), mut out) = (items.first().ok_or_else(not_found)?, String::new());
        let root = if let ["apps", _] = path {
            listing::write_application(&mut out, &items, format);
            "application"
        } else {
            entry.write(&mut out, *action, format);
            "instance"
        };
        Ok(if format == Format::Json { format!("{{\"{root}\":{out}}}") } else { out }.into())
    }

    fn listing(&self, is_delta: bool, format: Format, is_gzip: bool, grant: &Grant) -> Bytes {
        let sees_all = scope::allows_all(grant, Level::Read);
        let sees = |entry: &Entry| sees_all || scope::allows(grant, Level::Read, &entry.service);
        // Held while encoding, so that clients that arrive together share the work.
        let slot = &self.cache[usize::from(is_delta)][format as usize][usize::from(is_gzip)];
        let mut cached = sees_all.then(|| slot.lock());
        let (state, mut items, hash) = {
            let listing = &mut self.node.view().listing;
            let recent = listing.trim(self.node.registry.now());
            let state = (listing.version, if is_delta { recent } else { 0 });
            if let Some(Some((made_at, body))) = cached.as_deref()
                && *made_at == state
            {
                return body.clone();
            }
            let hash = if sees_all { listing.hash() } else { listing::hash_of(&listing.all(&sees)) };
            (state, if is_delta { listing.delta() } else { listing.all(&sees) }, hash)
        };
        items.retain(|(entry, _)| sees(entry));
        let text = listing::applications(items, state.0, &hash, format);
        let body = Bytes::from(if is_gzip { gzip::compress(text.as_bytes()) } else { text.into_bytes() });
        if let Some(cached) = &mut cached {
            **cached = Some((state, body.clone()));
            self.node.registry.metrics.responses_encoded.inc();
        }
        body
    }

    async fn register(&self, instance: Instance, grant: &Grant) -> Result<()> {
        scope::require(grant, Level::Write, &instance.get("app").to_ascii_lowercase())?;
        let key = Key::portable(&instance.service_id());
        let _lock = self.node.lock(&key.id).await;
        let old = self.stored(&key, grant)?;
        self.store(&key, &instance.replacing(old), grant).await
    }

    /// The current record, at whichever node it was registered. The caller must be allowed to change it.
    fn stored(&self, key: &Key, grant: &Grant) -> Result<Option<Instance>> {
        let claim = self.node.view().winner(key).map(|(_, claim)| claim.clone());
        let Some(body) = claim.as_ref().and_then(|claim| claim.body.as_ref()) else { return Ok(None) };
        scope::require_body(grant, body)?;
        Ok(Instance::stored_in(&body.checks))
    }

    async fn store(&self, key: &Key, instance: &Instance, grant: &Grant) -> Result<()> {
        let (node, (service, checks)) = (&self.node, instance.to_service());
        let slot = node.own_slot(&key.id);
        // An instance without an address may have the same id here.
        node.body_at(&slot).map_or(Ok(()), |body| scope::require_body(grant, &body))?;
        node.check_size(key, Some(&service), &checks)?;
        node.adopt(key, &slot).await?;
        node.registry.register_service(service, checks, false, Caller::Local).await?;
        node.publish(&slot, Cause::Write).await
    }

    /// Renews or cancels a lease, or changes the `part` of an instance.
    async fn change(
        &self,
        method: &str,
        (app, id): (&str, &str),
        part: Option<&str>,
        query: &Query,
        grant: &Grant,
    ) -> Result<()> {
        let node = &self.node;
        let listed = node.view().listing.instance(app, id);
        scope::require(
            grant,
            Level::Write,
            listed.as_ref().map_or(&app.to_ascii_lowercase(), |it| &it.service),
        )?;
        let key =
            listed.as_ref().map_or_else(|| Key::portable(&service_id(app, id)), |entry| entry.key.clone());
        let dirty_ms = query.number("lastDirtyTimestamp", "Invalid lastDirtyTimestamp")?.unwrap_or(0);
        let _lock = node.lock(&key.id).await;
        let stored = self.stored(&key, grant)?;
        if (method, part) == ("DELETE", None) && (stored.is_some() || listed.is_some()) {
            return node.remove(&key).await;
        }
        let mut instance = match stored {
            Some(instance) => instance,
            None if listed.is_some() && part.is_some() => {
                return Err(ApiError::bad_request(
                    "This instance was registered through Consul's API; change it there",
                ));
            }
            // A client that renews recovers from 404 by registering.
            None if (method, part) == ("PUT", None) => return Err(not_found()),
            None => return node.require_joined().and(Err(not_found())),
        };
        let is_newer = dirty_ms > instance.dirty_ms().max(0).unsigned_abs();
        let status = |text| {
            parse_status(text).ok_or_else(|| ApiError::bad_request(format!("Invalid status {text:?}")))
        };
        match (method, part) {
            // 404 makes the client register again, with its own status and its newer record.
            (_, None) if instance.get("status") == UNKNOWN => return Err(not_found()),
            (_, None) => {
                self.renew(&key, node.own_slot(&key.id)).await?;
                return if is_newer { Err(not_found()) } else { Ok(()) };
            }
            ("PUT", Some("status")) => {
                let status = status(query.get("value").unwrap_or_default())?;
                instance.set("status", status);
                instance.set("overriddenStatus", status);
            }
            (_, Some("status")) => {
                instance.set("status", status(query.non_empty("value").unwrap_or(UNKNOWN))?);
                instance.set("overriddenStatus", UNKNOWN);
            }
            _ => query.pairs().iter().filter(|(key, _)| key != "token").for_each(|(key, value)| {
                instance.set_metadata(key, value);
            }),
        }
        if is_newer && part == Some("status") {
            instance.set("lastDirtyTimestamp", &dirty_ms.to_string());
        }
        instance.set("lastUpdatedTimestamp", &node.registry.wall().0.to_string());
        self.store(&key, &instance, grant).await
    }

    async fn renew(&self, key: &Key, slot: Slot) -> Result<()> {
        self.node.adopt(key, &slot).await?;
        self.node
            .registry
            .update_check(&lease_id(&key.id), Status::Passing, String::new(), Caller::Local)
            .await?;
        self.node.publish(&slot, Cause::Heartbeat).await
    }
}
