//! `GET /v1/apps/NAME/logs`: the output of a group's instances on all hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use futures_util::future::join_all;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, Uri};
use seawall_net::input_error::describe_query;
use seawall_net::problem::Problem;
use serde::{Deserialize, Serialize};

use super::table::Table;
use crate::collect::{Health, Instance};
use crate::scaling::Scaling;
use crate::scaling::check::is_word;
use crate::{Peers, peers};

const LINES_DEFAULT: usize = 20;

/// How far each log has been read, by instance.
type Offsets = BTreeMap<String, u64>;

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Selection {
    lines: Option<usize>,
    instance: Option<String>,
    /// From an earlier response. Selects all that has been written since.
    cursor: Option<String>,
    /// Leaves out the other hosts.
    #[serde(default)]
    local: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct Page {
    instances: Vec<Output>,
    cursor: String,
    /// One for each host that could not be read.
    errors: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct Output {
    id: String,
    /// The address of its host's operator.
    host: String,
    lines: Vec<String>,
    offset: u64,
    ended: bool,
}

pub(in crate::scaling) fn routes() -> Router<Scaling> {
    Router::new().route("/v1/apps/{name}/logs", get(show))
}

async fn show(
    State(scaling): State<Scaling>,
    name: Result<Path<String>, PathRejection>,
    selection: Result<Query<Selection>, QueryRejection>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Json<Page>, Problem> {
    let Path(name) = name.map_err(|error| Problem::bad_request(error.body_text()))?;
    let Query(selection) = selection.map_err(|error| Problem::bad_request(describe_query(&error)))?;
    let offsets = parse_cursor(selection.cursor.as_deref().unwrap_or_default());
    let offsets = offsets.ok_or_else(|| Problem::bad_request("cursor: pass that of an earlier response"))?;
    let unknown =
        || Problem::not_found(format!("no application is named {name:?}; `seawall apps` lists them"));
    if !is_word(&name) {
        return Err(unknown());
    }

    let read = LocalRead {
        group: name.clone(),
        host: scaling.context.lease.name().to_owned(),
        selection: selection.clone(),
        offsets: offsets.clone(),
    };
    let own = scaling.supervisor.with_table(move |table| read.run(table)).await;
    let instances = own.map_err(|error| Problem::unavailable(format!("cannot read the logs: {error}")))?;
    let mut page = Page { instances, ..Page::default() };

    if !selection.local {
        page.add_other_hosts(&scaling, &uri, headers.get(AUTHORIZATION)).await;
        if page.instances.is_empty() && !scaling.config.group.contains_key(&name) {
            return Err(unknown());
        }
    }
    page.cursor = page.next_cursor(offsets);
    Ok(Json(page))
}

struct LocalRead {
    group: String,
    host: String,
    selection: Selection,
    offsets: Offsets,
}

impl LocalRead {
    fn run(&self, table: &Table) -> io::Result<Vec<Output>> {
        let running: BTreeSet<String> = table.list()?.into_iter().map(|entry| entry.spec.id).collect();
        let mut logs = table.logs().list(&self.group);
        if let Some(id) = &self.selection.instance {
            logs.retain(|log| log.id == *id);
        }

        let mut outputs = Vec::new();
        for log in logs {
            let chunk = if self.selection.cursor.is_some() {
                log.after(self.offsets.get(&log.id).copied().unwrap_or(0), running.contains(&log.id))?
            } else {
                log.tail(self.selection.lines.unwrap_or(LINES_DEFAULT))?
            };
            outputs.push(Output {
                ended: !log.is_shared() && !running.contains(&log.id),
                id: log.id,
                host: self.host.clone(),
                lines: chunk.lines,
                offset: chunk.end,
            });
        }
        Ok(outputs)
    }
}

impl Page {
    /// Passes on the caller's token, because a host's own may not read logs.
    async fn add_other_hosts(&mut self, scaling: &Scaling, uri: &Uri, token: Option<&HeaderValue>) {
        let context = &scaling.context;
        let cluster = context.cluster.borrow().clone();
        let query = uri.query().unwrap_or_default().replace("local=false", "");
        let path = format!("{}?local=true&{query}", uri.path());
        let others: Vec<&Instance> = cluster
            .instances_of(crate::NAME)
            .filter(|operator| operator.address != context.lease.name())
            .collect();

        let calls: Vec<_> =
            others.iter().map(|operator| fetch(&context.peers, operator, &path, token)).collect();
        let results = join_all(calls).await;
        for (operator, result) in others.into_iter().zip(results) {
            match result {
                Ok(page) => self.instances.extend(page.instances),
                Err(error) => self.errors.push(format!("cannot read the logs on {}: {error}", operator.host)),
            }
        }

        // An operator can be listed under another of its addresses.
        let mut seen = BTreeSet::new();
        self.instances.retain(|output| seen.insert(output.id.clone()));
    }

    /// Keeps the offsets of missing logs only while a host cannot be read. Otherwise those logs have been deleted.
    fn next_cursor(&self, mut offsets: Offsets) -> String {
        if self.errors.is_empty() {
            offsets.clear();
        }
        offsets.extend(self.instances.iter().map(|output| (output.id.clone(), output.offset)));

        let parts: Vec<String> = offsets.iter().map(|(id, offset)| format!("{id}:{offset}")).collect();
        parts.join(",")
    }
}

async fn fetch(
    peers: &Peers,
    operator: &Instance,
    path: &str,
    token: Option<&HeaderValue>,
) -> io::Result<Page> {
    let addr = operator.addr.filter(|_| operator.health != Health::Down);
    let addr = addr.ok_or_else(|| io::Error::other("its operator is down"))?;
    let token = token.filter(|_| operator.is_trusted);

    let response = peers.client.call(addr, (Method::GET, path), token, Bytes::new()).await;
    let body = response.and_then(peers::success).map_err(io::Error::other)?;
    Ok(serde_json::from_slice(&body)?)
}

fn parse_cursor(cursor: &str) -> Option<Offsets> {
    let mut offsets = Offsets::new();
    for part in cursor.split_terminator(',') {
        let (id, offset) = part.split_once(':')?;
        offsets.insert(id.to_owned(), offset.parse().ok()?);
    }
    Some(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_keeps_the_offsets_of_a_host_that_cannot_be_read() {
        let earlier = parse_cursor("a:1,b:2").unwrap();
        let output = Output { id: "a".to_owned(), offset: 5, ..Output::default() };
        let mut page = Page { instances: vec![output], ..Page::default() };
        assert_eq!(page.next_cursor(earlier.clone()), "a:5");

        page.errors.push("down".to_owned());
        assert_eq!(page.next_cursor(earlier), "a:5,b:2");
    }
}
