//! Reads all objects of the graph, a page at a time, from its export. The graph has no list of a user's comments, nor
//! of posts whose creation was interrupted, so only a scan finds them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{Request, StatusCode};
use seawall_cluster::{Discovery, Snapshot};
use seawall_net::access::Tokens;
use seawall_net::client::Client;
use seawall_net::host::Host;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::sync::watch;

use crate::error::FeedError;
use crate::id::Id;

/// Registry name of the graph's HTTP port.
const SERVICE: &str = "graph";
const PAGE_LINES: u32 = 1000;
/// The graph ends a page after about 8 MiB, plus one object.
const RESPONSE_MAX: usize = 16 << 20;
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ObjectScanner {
    client: Client,
    tokens: Arc<Tokens>,
    graphs: watch::Receiver<Snapshot>,
    /// The instance to ask; advanced after a failure.
    index: usize,
}

#[derive(Default)]
pub(super) struct ObjectPage {
    /// Posts and comments, each with its author.
    pub(super) authored: Vec<(Id, Id)>,
    /// The cursor of the next page; `None` after the last object.
    pub(super) next: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Object {
        id: Id,
        #[serde(rename = "type")]
        kind: String,
        #[serde(default)]
        fields: Fields,
    },
    Association(IgnoredAny),
    Next(String),
    End(IgnoredAny),
}

#[derive(Default, Deserialize)]
struct Fields {
    /// Not an id in other applications' objects.
    #[serde(default)]
    author: serde_json::Value,
}

impl ObjectScanner {
    pub(super) fn new(discovery: &Discovery, host: &Host) -> ObjectScanner {
        let (client, tokens) = (Client::for_peers(host), host.node().tokens.clone());
        ObjectScanner { client, tokens, graphs: discovery.watch(SERVICE), index: 0 }
    }

    /// Reads the page at a cursor; the empty cursor is the start.
    pub(super) async fn page(&mut self, cursor: &str) -> Result<ObjectPage, FeedError> {
        self.fetch(cursor).await.map_err(|reason| {
            self.index = self.index.wrapping_add(1);
            FeedError::Internal(format!("cannot read the graph's export: {reason}"))
        })
    }

    async fn fetch(&self, cursor: &str) -> Result<ObjectPage, String> {
        let instances = self.graphs.borrow().instances.clone();
        let instance = instances.get(self.index % instances.len().max(1));
        let addr = instance.ok_or("no instance of the service `graph` is known")?.addr;
        let after = if cursor.is_empty() { String::new() } else { format!("&after={cursor}") };
        let mut request =
            Request::get(format!("/v1/export?limit={PAGE_LINES}{after}")).header("host", SERVICE);
        if let Some(token) = self.tokens.credential() {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Bytes::new()).map_err(|e| e.to_string())?;
        let response =
            self.client.call(addr, request, TIMEOUT, RESPONSE_MAX).await.map_err(|e| e.to_string())?;
        match response.status() {
            StatusCode::OK => parse(response.body()),
            // The cursor's shard is gone, as after the rollback of a split.
            StatusCode::BAD_REQUEST if !cursor.is_empty() => {
                Ok(ObjectPage { authored: Vec::new(), next: Some(String::new()) })
            }
            status => Err(format!("{addr} responded with {status}")),
        }
    }
}

fn parse(body: &[u8]) -> Result<ObjectPage, String> {
    let mut page = ObjectPage::default();
    for line in serde_json::Deserializer::from_slice(body).into_iter() {
        // serde's message could quote an object's content.
        match line.map_err(|_| "a line is malformed")? {
            Line::Object { id, kind, fields } if kind == "post" || kind == "comment" => {
                page.authored.extend(Id::deserialize(fields.author).ok().map(|author| (id, author)));
            }
            Line::Object { .. } => {}
            Line::Next(cursor) => return Ok(ObjectPage { next: Some(cursor), ..page }),
            // Associations follow the last object.
            Line::Association(_) | Line::End(_) => return Ok(page),
        }
    }
    Err("the response is truncated".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::id;

    #[test]
    fn truncated_page_is_not_the_end_of_the_scan() {
        let objects = r#"{"object":{"id":"5","type":"comment","fields":{"author":7}}}
            {"object":{"id":"6","type":"book","fields":{"author":7}}}"#;
        assert!(parse(objects.as_bytes()).is_err());
        let page = parse(format!("{objects}\n{{\"next\":\"o-0-6\"}}\n").as_bytes()).unwrap();
        assert_eq!((page.authored, page.next.as_deref()), (vec![(id(5), id(7))], Some("o-0-6")));
    }
}
