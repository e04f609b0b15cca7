//! Eureka's instance record, and its mapping to and from a service with checks.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::api::error::ApiError;
use crate::api::limits::limit_len;
use crate::api::storable;
use crate::machine::catalog::InstanceView;
use crate::machine::{CheckSpec, ServiceSpec, Status, Weights};

pub(super) const UP: &str = "UP";
pub(super) const UNKNOWN: &str = "UNKNOWN";
const DOWN: &str = "DOWN";
const STARTING: &str = "STARTING";
const OUT_OF_SERVICE: &str = "OUT_OF_SERVICE";

/// The type of the status check, and the field of its definition that holds the record as JSON text. A client of Consul's
/// API must not put any record in the listing: gossip nodes refuse the type, and servers validate the record.
pub(crate) const KIND: &str = "eureka";
/// Eureka's defaults.
const LEASE_SECONDS: i64 = 90;
const RENEWAL_SECONDS: i64 = 30;
/// Consul's limits on `Meta`: entries, and bytes of a key and of a value.
const META_MAX: (usize, usize, usize) = (64, 128, 512);
const OPTIONAL_TEXT: [&str; 10] = [
    "appGroupName",
    "asgName",
    "healthCheckUrl",
    "homePageUrl",
    "secureHealthCheckUrl",
    "secureVipAddress",
    "sid",
    "statusPageUrl",
    "vipAddress",
    "isCoordinatingDiscoveryServer",
];

/// A record in the form of Eureka's JSON responses, without `actionType`.
#[derive(Debug, Clone)]
pub(crate) struct Instance(pub(super) Value);

/// The id of the service. Eureka's ids are unique only within an application, and are often just host names.
pub(super) fn service_id(app: &str, id: &str) -> String {
    format!("{}:{id}", app.to_ascii_lowercase())
}

pub(super) fn status_id(service_id: &str) -> String {
    format!("_eureka_status:{service_id}")
}

pub(crate) fn lease_id(service_id: &str) -> String {
    format!("service:{service_id}")
}

pub(super) fn parse_status(text: &str) -> Option<&'static str> {
    [UP, DOWN, STARTING, OUT_OF_SERVICE, UNKNOWN].into_iter().find(|status| status.eq_ignore_ascii_case(text))
}

/// Clients send numbers and booleans with and without quotes.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

fn number(value: &Value, name: &str) -> Result<Option<i64>, ApiError> {
    let invalid = || ApiError::bad_request(format!("Invalid {name}"));
    match text(value) {
        Some(text) if text.trim().is_empty() => Ok(None),
        Some(text) => text.trim().parse().map(Some).map_err(|_| invalid()),
        None if value.is_null() => Ok(None),
        None => Err(invalid()),
    }
}

/// A port is a number, or an object that also says whether it is enabled.
fn port(value: &Value, name: &str, (default, is_enabled): (i64, bool)) -> Result<Value, ApiError> {
    let port = number(if value.is_object() { &value["$"] } else { value }, name)?.unwrap_or(default);
    let port = u16::try_from(port).map_err(|_| ApiError::bad_request(format!("Invalid {name}")))?;
    let enabled = text(&value["@enabled"]).map_or(is_enabled, |text| text.eq_ignore_ascii_case("true"));
    Ok(json!({"$": port, "@enabled": enabled.to_string()}))
}

/// Java's clients add the class of their map, which is no entry. Nor are the other keys that XML gives a meaning.
fn metadata<'a>(entries: impl Iterator<Item = (&'a String, Option<String>)>) -> Value {
    let entries = entries.filter(|(key, _)| !matches!(key.as_str(), "@class" | "@enabled" | "$"));
    entries.filter_map(|(key, value)| Some((key.clone(), value?.into()))).collect::<Map<_, _>>().into()
}

fn parse_metadata(value: &Value) -> Value {
    metadata(value.as_object().into_iter().flatten().map(|(key, value)| (key, text(value))))
}

fn data_center(name: &str, entries: &Value) -> Value {
    match name {
        "Amazon" => {
            json!({"@class": "com.netflix.appinfo.AmazonInfo", "name": name, "metadata": parse_metadata(entries)})
        }
        // Java's clients fail on the whole listing if one name or class is unknown to them.
        _ => json!({
            "@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo",
            "name": if name == "Netflix" { name } else { "MyOwn" },
        }),
    }
}

fn lease(duration: i64, renewal: i64, since_ms: i64) -> Value {
    json!({
        "durationInSecs": duration,
        "renewalIntervalInSecs": renewal,
        "registrationTimestamp": since_ms,
        "lastRenewalTimestamp": since_ms,
        "serviceUpTimestamp": since_ms,
        "evictionTimestamp": 0,
    })
}

impl Instance {
    /// Validates a registration for `app`, with Eureka's messages.
    pub(super) fn parse(app: &str, body: &Value, now_ms: i64) -> Result<Instance, ApiError> {
        let present = |value: &Value| text(value).filter(|text| !text.trim().is_empty());
        let required = |value: &Value, name: &str| {
            limit_len(name, present(value).ok_or_else(|| ApiError::bad_request(format!("Missing {name}")))?)
        };
        let host = required(&body["hostName"], "hostname")?;
        let (name, app) = (required(&body["app"], "appName")?.to_ascii_uppercase(), app.to_ascii_uppercase());
        if name != app {
            return Err(ApiError::bad_request(format!("Mismatched appName, expecting {app} but was {name}")));
        }
        if app.contains(':') {
            return Err(ApiError::bad_request("Invalid appName: it must not contain a colon"));
        }
        let center = &body["dataCenterInfo"];
        let id = present(&body["instanceId"]).or_else(|| present(&center["metadata"]["instance-id"]));
        let status = |value: &Value| text(value).map(|text| parse_status(text.trim()).unwrap_or(UNKNOWN));
        let seconds = |name: &str, default: i64| {
            let seconds = number(&body["leaseInfo"][name], name)?.filter(|seconds| *seconds > 0);
            Ok::<_, ApiError>(seconds.unwrap_or(default).min(i32::MAX.into()))
        };
        let (duration, renewal) =
            (seconds("durationInSecs", LEASE_SECONDS)?, seconds("renewalIntervalInSecs", RENEWAL_SECONDS)?);
        let country = number(&body["countryId"], "countryId")?.and_then(|id| i32::try_from(id).ok());
        let mut record = json!({
            "instanceId": limit_len("instanceId", id.unwrap_or_else(|| host.clone()))?,
            "hostName": host,
            "app": app,
            "ipAddr": required(&body["ipAddr"], "ip address")?,
            "status": status(&body["status"]).unwrap_or(UP),
            "overriddenStatus": status(&body["overriddenStatus"]).or(status(&body["overriddenstatus"])).unwrap_or(UNKNOWN),
            "port": port(&body["port"], "port", (7001, true))?,
            "securePort": port(&body["securePort"], "securePort", (7002, false))?,
            "countryId": country.unwrap_or(1),
            "dataCenterInfo": data_center(&required(&center["name"], "dataCenterInfo Name")?, &center["metadata"]),
            "leaseInfo": lease(duration, renewal, now_ms),
            "metadata": parse_metadata(&body["metadata"]),
            "isCoordinatingDiscoveryServer": "false",
            "lastUpdatedTimestamp": now_ms.to_string(),
            "lastDirtyTimestamp": number(&body["lastDirtyTimestamp"], "lastDirtyTimestamp")?.unwrap_or(0).to_string(),
        });
        for name in OPTIONAL_TEXT {
            if let Some(text) = present(&body[name]) {
                record[name] = text.into();
            }
        }
        Ok(Instance(record))
    }

    /// The record in a service's checks, if it registered through Eureka's API.
    pub(crate) fn stored_in(checks: &[CheckSpec]) -> Option<Instance> {
        let check = checks.iter().find(|check| check.kind == KIND)?;
        serde_json::from_str(check.definition[KIND].as_str()?).ok().filter(Value::is_object).map(Instance)
    }

    /// The record in a server's catalog, if it is valid and describes the service that it is stored with.
    pub(super) fn in_catalog(view: &InstanceView) -> Option<Instance> {
        let id = status_id(&view.service.id);
        let check = view.checks.iter().find(|check| check.id == id)?;
        let stored: Value = serde_json::from_str(check.definition[KIND].as_str()?).ok()?;
        // Consul's API saw the record only as a string.
        storable::check(&stored).ok()?;

        let registered_ms = stored["leaseInfo"]["registrationTimestamp"].as_i64()?;
        let updated_ms: i64 = stored["lastUpdatedTimestamp"].as_str()?.parse().ok()?;
        let mut instance = Instance::parse(&view.service.name, &stored, registered_ms).ok()?;
        instance.set("lastUpdatedTimestamp", &updated_ms.to_string());
        (instance.service_id() == view.service.id).then_some(instance)
    }

    /// After an override is removed, the client has to register again with its own status.
    pub(crate) fn is_renewable(&self) -> bool {
        self.get("status") != UNKNOWN
    }

    /// Takes the record out of a check that goes into the catalog.
    pub(crate) fn remove_from(check: &mut CheckSpec) {
        if check.kind == KIND {
            check.definition = json!({});
        }
    }

    /// How Eureka's clients see a service that registered through Consul's API.
    pub(super) fn of_service(id: &str, InstanceView { node, service, .. }: &InstanceView) -> Instance {
        let address = if service.address.is_empty() { &node.address } else { &service.address };
        let is_secure = service.meta.get("secure").is_some_and(|value| value == "true");
        Instance(json!({
            "instanceId": id,
            "hostName": address,
            "app": service.name.to_ascii_uppercase(),
            "ipAddr": address,
            "status": UP,
            "overriddenStatus": UNKNOWN,
            "port": {"$": service.port, "@enabled": (!is_secure).to_string()},
            "securePort": {"$": if is_secure { service.port } else { 443 }, "@enabled": is_secure.to_string()},
            "countryId": 1,
            "dataCenterInfo": data_center("MyOwn", &Value::Null),
            "leaseInfo": lease(LEASE_SECONDS, RENEWAL_SECONDS, 0),
            "metadata": metadata(service.meta.iter().map(|(key, value)| (key, Some(value.clone())))),
            "vipAddress": service.name,
            "secureVipAddress": service.name,
            "isCoordinatingDiscoveryServer": "false",
            "lastUpdatedTimestamp": "0",
            "lastDirtyTimestamp": "0",
        }))
    }

    /// Lets the catalog's checks overrule `UP`. Returns false if the lease has expired.
    pub(super) fn apply_health(&mut self, view: &InstanceView) -> bool {
        let failing = || view.checks.iter().filter(|check| check.status == Status::Critical);
        if self.get("status") == UP && failing().next().is_some() {
            let in_maintenance = failing().any(|check| check.kind == "maintenance");
            self.set("status", if in_maintenance { OUT_OF_SERVICE } else { DOWN });
        }
        let lease = lease_id(&view.service.id);
        !(view.checks.iter().any(|check| check.kind == KIND) && failing().any(|check| check.id == lease))
    }

    pub(super) fn get(&self, field: &str) -> &str {
        self.0[field].as_str().unwrap_or_default()
    }

    pub(super) fn set(&mut self, field: &str, text: &str) {
        self.0[field] = text.into();
    }

    pub(super) fn set_metadata(&mut self, key: &String, value: &str) {
        if let (Some(all), Value::Object(new)) =
            (self.0["metadata"].as_object_mut(), metadata([(key, Some(value.to_owned()))].into_iter()))
        {
            all.extend(new);
        }
    }

    /// When the client last changed the record, by its own clock. 0 if it did not say.
    pub(super) fn dirty_ms(&self) -> i64 {
        self.get("lastDirtyTimestamp").parse().unwrap_or(0)
    }

    pub(super) fn service_id(&self) -> String {
        service_id(self.get("app"), self.get("instanceId"))
    }

    /// The result of registering this record when `old` exists. An override outlasts registrations, but does not make
    /// an instance that says it is down or starting look otherwise.
    pub(super) fn replacing(mut self, old: Option<Instance>) -> Instance {
        if let Some(old) = old {
            if (1..old.dirty_ms()).contains(&self.dirty_ms()) && old.get("status") != UNKNOWN {
                return old;
            }
            if old.get("overriddenStatus") != UNKNOWN {
                self.set("overriddenStatus", old.get("overriddenStatus"));
            }
        }
        if self.get("overriddenStatus") != UNKNOWN && !matches!(self.get("status"), DOWN | STARTING) {
            self.0["status"] = self.0["overriddenStatus"].clone();
        }
        self
    }

    pub(crate) fn to_service(&self) -> (ServiceSpec, Vec<CheckSpec>) {
        let is_enabled = |port: &str| self.0[port]["@enabled"] == "true";
        let is_secure = is_enabled("securePort") && !is_enabled("port");
        let port = self.0[if is_secure { "securePort" } else { "port" }]["$"].as_u64();
        let (entries_max, key_max, value_max) = META_MAX;
        let entries = self.0["metadata"].as_object().into_iter().flatten();
        let entries = entries.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)));
        let meta = is_secure.then_some(("secure", "true")).into_iter().chain(entries);
        let meta =
            meta.filter(|(key, value)| key.len() <= key_max && value.len() <= value_max).take(entries_max);
        let service = ServiceSpec {
            id: self.service_id(),
            name: self.get("app").to_ascii_lowercase(),
            tags: Vec::new(),
            address: self.get("ipAddr").to_owned(),
            port: port.unwrap_or(0) as u16,
            socket_path: String::new(),
            meta: meta.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            tagged: BTreeMap::new(),
            weights: Weights { passing: 1, warning: 1 },
            enable_tag_override: false,
            kind: String::new(),
        };
        let lease = CheckSpec {
            id: lease_id(&service.id),
            name: "Eureka lease".to_owned(),
            status: Status::Passing,
            service_id: service.id.clone(),
            kind: "ttl".to_owned(),
            ttl_ms: self.0["leaseInfo"]["durationInSecs"]
                .as_u64()
                .map(|seconds| seconds.saturating_mul(1000)),
            // Eureka evicts an instance as soon as its lease ends.
            deregister_after_ms: Some(1),
            ..CheckSpec::default()
        };
        let status = CheckSpec {
            id: status_id(&service.id),
            name: "Eureka status".to_owned(),
            status: if self.get("status") == UP { Status::Passing } else { Status::Critical },
            output: self.get("status").to_owned(),
            service_id: service.id.clone(),
            kind: KIND.to_owned(),
            definition: json!({KIND: self.0.to_string()}),
            ..CheckSpec::default()
        };
        (service, vec![lease, status])
    }
}
