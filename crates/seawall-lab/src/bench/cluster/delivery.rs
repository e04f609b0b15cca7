//! The time from sending a chat message to its arrival at a session on another process, in database round trips.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{SinkExt, StreamExt};
use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Rng};
use seawall_testkit::servers::seawall::Seawall;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{WebSocketStream, client_async};

use super::database::Database;
use super::fleet;
use crate::LabError;
use crate::bench::evaluation::{Verdict, evaluate_ratios};
use crate::bench::operations::{Caller, Operation};
use crate::bench::outcome::{median_of, verdict_label};
use crate::bench::targets::Target;
use crate::bench::transport::RESPONSE_TIMEOUT;
use crate::bench::{Options, Print};

/// Guilds, their messages and the messages' content.
const INTENTS: u32 = 1 | 1 << 9 | 1 << 15;
/// Messages follow each other after a random pause, so that they do not fall into step with a poll.
const PAUSE_MAX: Duration = Duration::from_millis(40);
/// The content of the messages that are timed.
const TIMED: &str = "timed";

pub(super) async fn run(
    id: &str,
    other_clients: usize,
    database: &Database,
    target: &Target,
    options: &Options,
    print: Print<'_>,
) -> Result<Verdict, LabError> {
    let mut setup = fleet::setup(Operation::SendMessage, database, "delivery", options)?;
    let owner = Seawall::start(&setup).await?.into_server();
    let mut sender = Caller::prepare(Operation::SendMessage, owner.address(), 0).await?;

    setup.settings.push(("chat.follower_only", "true"));
    let gateway = Seawall::start(&setup).await?.into_server();
    let session = Session::open(gateway.address(), sender.authorization.as_deref()).await;
    let mut session = session.map_err(LabError::io("open a session"))?;

    let mut others = Vec::new();
    for _ in 0..other_clients {
        others.push(sender.duplicate(owner.address()).await?);
    }

    let mut rng = Rng::new(1);
    let mut medians = Vec::new();
    for _ in 0..options.rounds {
        let load = try_join_all(
            others.iter_mut().map(|other| keep_sending(other, rng.next_u64(), options.duration)),
        );
        let timed = round(&mut sender, &mut session, &mut rng, options.duration);
        medians.push(tokio::try_join!(timed, load)?.0);
    }

    let round_trips = medians.iter().map(|seconds| seconds / database.round_trip).collect();
    let evaluation = evaluate_ratios(target, round_trips, None, options.full);
    options.figures.evaluated(id, Some("a round trip"), target, &evaluation);
    print(&format!(
        "{id}: to a session on another process, in round trips of {:.1} ms: {}: {}",
        database.round_trip * 1e3,
        evaluation.describe(target),
        verdict_label(evaluation.verdict)
    ));
    Ok(evaluation.verdict)
}

async fn keep_sending(sender: &mut Caller, seed: u64, duration: Duration) -> Result<(), LabError> {
    let mut rng = Rng::new(seed);
    let clock = SystemClock::new();
    let end = clock.now() + duration;
    while clock.now() < end {
        tokio::time::sleep(PAUSE_MAX.mul_f64(rng.unit())).await;
        sender.call().await?;
    }
    Ok(())
}

/// The median latency in seconds.
async fn round(
    sender: &mut Caller,
    session: &mut Session,
    rng: &mut Rng,
    duration: Duration,
) -> Result<f64, LabError> {
    session.send(json!({"op": 1, "d": null})).await.map_err(LabError::io("send a heartbeat"))?;

    let clock = SystemClock::new();
    let end = clock.now() + duration;
    let mut latencies = Vec::new();
    while clock.now() < end {
        tokio::time::sleep(PAUSE_MAX.mul_f64(rng.unit())).await;
        let sent_at = clock.now();
        let arrival = async {
            session.wait_for("/d/content", TIMED).await.map_err(LabError::io("receive a message"))?;
            Ok::<_, LabError>(clock.now())
        };
        let ((), arrived_at) = tokio::try_join!(sender.send_message(TIMED), arrival)?;
        latencies.push(arrived_at.since(sent_at).as_secs_f64());
    }
    Ok(median_of(latencies.into_iter()))
}

struct Session(WebSocketStream<TcpStream>);

impl Session {
    async fn open(address: SocketAddr, token: Option<&str>) -> io::Result<Session> {
        let stream = TcpStream::connect(address).await?;
        let handshake = client_async(format!("ws://{address}/?v=10&encoding=json"), stream);
        let (socket, _) =
            tokio::time::timeout(RESPONSE_TIMEOUT, handshake).await?.map_err(io::Error::other)?;

        let mut session = Session(socket);
        let properties = json!({"os": "linux", "browser": "bench", "device": "bench"});
        session
            .send(json!({"op": 2, "d": {"token": token, "intents": INTENTS, "properties": properties}}))
            .await?;
        session.wait_for("/t", "GUILD_CREATE").await?;
        Ok(session)
    }

    async fn send(&mut self, payload: Value) -> io::Result<()> {
        self.0.send(Message::text(payload.to_string())).await.map_err(io::Error::other)
    }

    /// Waits for a payload that has `text` at the JSON pointer `field`.
    async fn wait_for(&mut self, field: &str, text: &str) -> io::Result<()> {
        let is_awaited = |payload: Value| payload.pointer(field).and_then(Value::as_str) == Some(text);
        while let Some(message) = tokio::time::timeout(RESPONSE_TIMEOUT, self.0.next()).await? {
            let data = message.map_err(io::Error::other)?.into_data();
            if serde_json::from_slice::<Value>(&data).is_ok_and(is_awaited) {
                return Ok(());
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}
