//! Handles the requests under `/eureka` and `/eureka/v2`.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, VARY};
use http::request::Parts;
use http::{HeaderName, HeaderValue, StatusCode};
use parking_lot::Mutex;
use seawall_net::access::{Grant, Level, Resource};
use seawall_net::exchange::InlineResponse;
use seawall_net::page::origin::is_cross_origin;
use serde_json::Value;

use super::instance::{Instance, UNKNOWN, parse_status, service_id};
use super::listing::{self, Attribute, Entry, Item};
use super::raft::RaftStore;
use super::store::{Store, not_found, registered_elsewhere};
use super::{Format, gzip, xml};
use crate::api::error::ApiError;
use crate::api::query::{Query, decode};
use crate::api::response::{JSON, with_content_type};
use crate::api::storable;
use crate::gossip::scope;
use crate::service::Registry;

type Result<T = InlineResponse> = std::result::Result<T, ApiError>;

/// An encoded listing, with the version and the number of recent changes at which it was made.
type Cached = Mutex<Option<((u64, usize), Bytes)>>;

pub(crate) struct Eureka {
    registry: Arc<Registry>,
    store: Arc<dyn Store>,
    /// The full listing and the delta, in each format, plain and compressed.
    cache: [[[Cached; 2]; 2]; 2],
}

const UNKNOWN_PATH: &str = "Not a supported path of Eureka's API";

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
    let value = if content_type.contains("xml") || (!content_type.contains("json") && text.starts_with('<')) {
        xml::parse(text).map_err(|error| invalid(&error))?
    } else {
        serde_json::from_str(text).map_err(|error| invalid(&error))?
    };
    storable::check(&value)?;
    Ok(value)
}

impl Eureka {
    pub(crate) fn new(registry: Arc<Registry>, store: Arc<dyn Store>) -> Eureka {
        Eureka { registry, store, cache: Default::default() }
    }

    pub(crate) fn of_server(registry: &Arc<Registry>) -> Eureka {
        Eureka::new(registry.clone(), Arc::new(RaftStore::new(registry.clone())))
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
                self.store.require_catalog().await?;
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
                let now = self.registry.wall().0;
                self.register(Instance::parse(path[1], &parse_body(head, body)?["instance"], now)?, grant)
                    .await?;
                Ok(InlineResponse { status: StatusCode::NO_CONTENT, ..InlineResponse::default() })
            }
        }
    }

    fn read(&self, path: &[&str], format: Format, grant: &Grant) -> Result<Bytes> {
        let (mut items, version): (Vec<Item>, _) = {
            let listing = self.store.listing();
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
        items.retain(|(entry, _)| is_visible(grant, entry));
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
        let sees = |entry: &Entry| sees_all || is_visible(grant, entry);
        // Held while encoding, so that clients that arrive together share the work.
        let slot = &self.cache[usize::from(is_delta)][format as usize][usize::from(is_gzip)];
        let mut cached = sees_all.then(|| slot.lock());
        let (state, mut items, hash) = {
            let mut listing = self.store.listing();
            let recent = listing.trim(self.registry.now());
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
            self.registry.metrics.responses_encoded.inc();
        }
        body
    }

    async fn register(&self, instance: Instance, grant: &Grant) -> Result<()> {
        scope::require(grant, Level::Write, &instance.get("app").to_ascii_lowercase())?;
        self.store.update(&instance.service_id(), grant, &|old| Ok(instance.clone().replacing(old))).await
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
        let listed = self.store.listing().instance(app, id);
        let service = listed.as_ref().map_or_else(|| app.to_ascii_lowercase(), |entry| entry.service.clone());
        scope::require(grant, Level::Write, &service)?;

        let id = service_id(app, id);
        let key = listed.as_ref().map(|entry| &entry.key);
        let dirty_ms = query.number("lastDirtyTimestamp", "Invalid lastDirtyTimestamp")?.unwrap_or(0);
        let result = match (method, part) {
            ("PUT", None) => {
                let instance = self.store.renew(&id, grant).await?;
                // 404 makes the client register again, with its newer record.
                return if is_outdated(&instance, dirty_ms) { Err(not_found()) } else { Ok(()) };
            }
            (_, None) => self.store.cancel(&id, key, grant).await,
            (_, Some(part)) => {
                let edit = |stored: Option<Instance>| match stored {
                    Some(instance) => self.edited(instance, (method, part), query, dirty_ms),
                    None if key.is_some() => Err(registered_elsewhere()),
                    None => Err(not_found()),
                };
                self.store.update(&id, grant, &edit).await
            }
        };

        if result == Err(not_found()) {
            self.store.require_catalog().await?;
        }
        result
    }

    /// Applies a request, given as its method and the part that it changes.
    fn edited(
        &self,
        mut instance: Instance,
        (method, part): (&str, &str),
        query: &Query,
        dirty_ms: u64,
    ) -> Result<Instance> {
        let status = |text| {
            parse_status(text).ok_or_else(|| ApiError::bad_request(format!("Invalid status {text:?}")))
        };
        match (method, part) {
            ("PUT", "status") => {
                let status = status(query.get("value").unwrap_or_default())?;
                instance.set("status", status);
                instance.set("overriddenStatus", status);
            }
            (_, "status") => {
                instance.set("status", status(query.non_empty("value").unwrap_or(UNKNOWN))?);
                instance.set("overriddenStatus", UNKNOWN);
            }
            _ => {
                for (key, value) in query.pairs().iter().filter(|(key, _)| key != "token") {
                    storable::check_key(key)?;
                    instance.set_metadata(key, value);
                }
            }
        }

        if part == "status" && is_outdated(&instance, dirty_ms) {
            let dirty_ms =
                i64::try_from(dirty_ms).map_err(|_| ApiError::bad_request("Invalid lastDirtyTimestamp"))?;
            instance.set("lastDirtyTimestamp", &dirty_ms.to_string());
        }
        instance.set("lastUpdatedTimestamp", &self.registry.wall().0.to_string());
        Ok(instance)
    }
}

/// Whether the client has changed its record since it registered.
fn is_outdated(instance: &Instance, dirty_ms: u64) -> bool {
    dirty_ms > instance.dirty_ms().max(0).unsigned_abs()
}

fn is_visible(grant: &Grant, entry: &Entry) -> bool {
    let with_rules = grant.token().filter(|token| token.rules.is_some());
    let sees_node = with_rules
        .zip(entry.node.as_deref())
        .is_none_or(|(token, node)| token.allows("registry", Level::Read, Resource::Node(node)));
    sees_node && scope::allows(grant, Level::Read, &entry.service)
}
