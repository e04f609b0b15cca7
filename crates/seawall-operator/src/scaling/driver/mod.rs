//! The ways of changing a group's size.

mod dotenv;
mod drain;
mod environment;
pub(super) mod error;
pub(super) mod kubernetes;
pub(super) mod local;
mod logs;
pub(super) mod logs_api;
mod ports;
pub(super) mod probe;
mod process;
mod procfs;
pub(super) mod snapshot;
pub(super) mod stop;
pub(super) mod supervisor;
pub(super) mod table;
mod usage;
mod user;
mod webhook;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Builder;
use http::{Response, Uri};
use seawall_net::host::{Host, chain};
use seawall_store::outbox::Endpoint;

use self::kubernetes::Kubernetes;
use self::local::Local;
use self::supervisor::Supervisor;
use self::webhook::Webhook;
use super::apps::App;
use super::config::{DriverKind, Group};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) enum Driver {
    Observe,
    /// The local driver, for one of Seawall's systems.
    Local(Box<Local>),
    /// The local driver, for a user's program.
    App(Arc<App>),
    Kubernetes(Box<Kubernetes>),
    Webhook(Box<Webhook>),
}

impl Driver {
    pub(super) fn new(
        name: &str,
        group: &Group,
        supervisor: &Supervisor,
        host: &Host,
    ) -> Result<Driver, String> {
        Ok(match group.driver {
            DriverKind::Observe => Driver::Observe,
            DriverKind::Local => Driver::Local(Box::new(Local::new(name, group, supervisor.clone()))),
            DriverKind::Kubernetes => Driver::Kubernetes(Box::new(Kubernetes::new(group, host)?)),
            DriverKind::Webhook => Driver::Webhook(Box::new(Webhook::new(group.service(name), group, host)?)),
        })
    }
}

fn endpoint(group: &Group, host: &Host) -> Result<Endpoint, String> {
    Endpoint::new(&group.url, group.ca_file.clone(), host).map_err(|fault| chain(&fault))
}

fn path_of(url: &str) -> String {
    let uri = Uri::try_from(url).unwrap_or_default();
    uri.query().map_or(uri.path().to_owned(), |query| format!("{}?{query}", uri.path()))
}

async fn send(endpoint: &Endpoint, request: Builder, body: Bytes) -> Result<Response<Bytes>, String> {
    let request = request.body(body).map_err(|error| format!("cannot build the request: {error}"))?;
    match tokio::time::timeout(REQUEST_TIMEOUT, endpoint.send(request)).await {
        Ok(response) => response.map_err(|failure| failure.to_string()),
        Err(_) => Err(format!("no response within {REQUEST_TIMEOUT:?}")),
    }
}
