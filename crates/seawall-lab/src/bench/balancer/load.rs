//! Chooses a workload's load generator, and checks a side's responses before and during the rounds.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::client::{self, closed_loop};
use super::h2load::{self, Version};
use super::{Context, HOST, PATH, Workload, routes, serving, websocket};
use crate::LabError;
use crate::bench::comparison::{Side, VERIFY_INTERVAL, VERIFY_TIMEOUT};
use crate::bench::wrk::{CONNECTIONS, Summary, Wrk};

/// Concurrent handshakes. Few, because the round waits for the last one.
const HANDSHAKE_CLIENTS: u32 = 16;
/// Requests whose responses are compared byte for byte: enough for each kind of route.
const SAMPLES_MAX: usize = 10;

enum Generator {
    Wrk(Wrk),
    Gzip(Wrk),
    H2load(Version),
    Handshakes,
    WebSocket,
}

/// The load on one side.
pub(super) struct Load<'a> {
    context: &'a Context<'a>,
    generator: Generator,
    /// Hosts and paths.
    requests: Vec<(String, String)>,
    /// The body of every response.
    body: &'a [u8],
}

impl<'a> Load<'a> {
    /// `side` is the side's position: 0 for ours.
    pub(super) fn new(
        context: &'a Context<'a>,
        workload: Workload,
        side: usize,
        body: &'a [u8],
    ) -> Result<Load<'a>, LabError> {
        let core = context.cores.load;
        let mut requests = vec![(HOST.to_owned(), PATH.to_owned())];
        let generator = match workload {
            Workload::Http1
            | Workload::Large
            | Workload::Tcp
            | Workload::TcpLarge
            | Workload::Idle
            | Workload::Static
            | Workload::StaticLarge => Generator::Wrk(Wrk::new(HOST, &[PATH.to_owned()], core)?),
            Workload::Routes => {
                requests = routes::requests(routes::SIDES[side].1);
                let lines: Vec<_> = requests.iter().map(|(host, path)| format!("{path} {host}")).collect();
                Generator::Wrk(Wrk::new(HOST, &lines, core)?)
            }
            Workload::Gzip => {
                let headers = ["Accept: */*", serving::ACCEPT_GZIP].map(|line| vec![line.to_owned()]);
                Generator::Gzip(Wrk::with_headers(HOST, &[PATH.to_owned()], &headers, core)?)
            }
            Workload::Tls => Generator::H2load(Version::Http1),
            Workload::Http2 => Generator::H2load(Version::Http2),
            Workload::Handshake => Generator::Handshakes,
            Workload::Websocket => Generator::WebSocket,
        };
        Ok(Load { context, generator, requests, body })
    }

    /// Waits until `side` responds correctly. The balancer may report ready before its backends are healthy.
    pub(super) async fn verify(&self, side: &Side) -> Result<(), LabError> {
        let mut last = "no response".to_owned();
        let polling = async {
            while let Err(error) = self.sample(side.address).await {
                last = error.to_string();
                tokio::time::sleep(VERIFY_INTERVAL).await;
            }
        };
        let verified = tokio::time::timeout(VERIFY_TIMEOUT, polling).await;
        verified.map_err(|_| LabError::wrong_response(side.name, "a sample", last, "the origin's response"))
    }

    async fn sample(&self, address: SocketAddr) -> io::Result<()> {
        match self.generator {
            Generator::Wrk(_) => {
                let mut stream = client::connect(address).await?;
                for (host, path) in self.requests.iter().take(SAMPLES_MAX) {
                    client::get(&mut stream, host, path, self.body).await?;
                }
            }
            Generator::Gzip(_) => {
                serving::get_gzip(address, self.body)?;
            }
            Generator::H2load(_) | Generator::Handshakes => {
                self.context.tls.handshake_and_get(address, self.body).await?;
            }
            Generator::WebSocket => {
                websocket::Client::connect(address).await?.echo().await?;
            }
        }
        Ok(())
    }

    /// Loads `side` for `duration`.
    pub(super) async fn run(&mut self, side: &Side, duration: Duration) -> Result<Summary, LabError> {
        let (context, body, address) = (self.context, self.body, side.address);
        let failed = |error: io::Error| LabError::requests_failed(side.name, 1, error.to_string());
        let summary = match &mut self.generator {
            Generator::Wrk(wrk) | Generator::Gzip(wrk) => wrk.run(address, duration).await?,
            Generator::H2load(version) => h2load::run(*version, side, duration, context.cores.load).await?,
            Generator::Handshakes => {
                let operation = async |(): &mut ()| context.tls.handshake_and_get(address, body).await;
                closed_loop(HANDSHAKE_CLIENTS, duration, async || Ok(()), operation).await.map_err(failed)?
            }
            Generator::WebSocket => {
                let connect = async || websocket::Client::connect(address).await;
                closed_loop(CONNECTIONS, duration, connect, websocket::Client::echo).await.map_err(failed)?
            }
        };
        // wrk and h2load do not compare bodies.
        let expected = summary.requests * body.len() as u64;
        if matches!(self.generator, Generator::Gzip(_)) {
            // The body compresses to about a fifth.
            if !(expected / 10..=expected / 3).contains(&summary.bytes) {
                let actual = format!("{} bytes for {expected}", summary.bytes);
                return Err(LabError::wrong_response(
                    side.name,
                    "a round's requests",
                    actual,
                    "compressed bodies",
                ));
            }
        } else if summary.bytes < expected {
            let (actual, expected) = (format!("{} bytes", summary.bytes), format!("at least {expected}"));
            return Err(LabError::wrong_response(side.name, "a round's requests", actual, &expected));
        }
        Ok(summary)
    }
}
