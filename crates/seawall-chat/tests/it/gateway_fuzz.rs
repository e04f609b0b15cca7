//! Fuzzes the gateway's socket: any input is handled, ignored or rejected with its documented close code, and
//! other clients are unaffected.

mod grammar;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::{Config, TestCaseResult, TestRunner};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::gateway_support::{ALL_INTENTS, Client, HANG, Process, TestGuild, TestUser, config};
use grammar::{ClientMessage, frame};

const QUERY: &str = "?v=10&encoding=json";
/// Conversations between checks that a new client can still identify.
const LOGIN_EVERY: u32 = 16;

/// One server for all conversations. Ann is a bystander in a guild, and Ben sends the fuzzed input.
struct Fixture {
    server: Process,
    ann: TestUser,
    ben: TestUser,
    guild: TestGuild,
}

/// Everything that the server sent on one connection.
#[derive(Debug, Default)]
struct Response {
    payloads: Vec<Value>,
    /// The close code, or `None` if there was no close frame.
    code: Option<u16>,
}

/// The states that a conversation may be in, and the responses it may get.
#[derive(Debug)]
struct Expected {
    may_lack_session: bool,
    may_have_session: bool,
    codes: BTreeSet<u16>,
    heartbeats: usize,
}

impl Fixture {
    async fn start() -> (Fixture, Client) {
        let config = seawall_chat::Config {
            identify_max: u32::MAX,
            // Abandoned sessions expire during the run.
            session_ttl: Duration::from_secs(1),
            ..config()
        };
        let server = Process::standalone(config).await;
        let (ann, ben, guild) = server.seed().await;
        let bystander = server.session(&ann, ALL_INTENTS).await;
        (Fixture { server, ann, ben, guild }, bystander)
    }

    /// Runs one conversation, and checks the response and that other clients are unaffected.
    async fn check(&self, n: u32, messages: &[ClientMessage], bystander: &mut Client) -> TestCaseResult {
        let (mut session, mut wire) = (String::new(), Vec::new());
        if messages.iter().any(ClientMessage::needs_session) {
            session = self.server.session(&self.ben, 0).await.session;
        }
        let names = [("@TOKEN@", &*self.ben.token), ("@GUILD@", &*self.guild.id), ("@SESSION@", &*session)];
        let payloads: Vec<_> = messages.iter().map(|message| message.payload(&names)).collect();
        messages.iter().zip(&payloads).for_each(|(message, payload)| message.frames(payload, &mut wire));
        frame(true, 1, [0; 4], br#"{"op":1,"d":null}"#, &mut wire);
        frame(true, 8, [0; 4], &1000_u16.to_be_bytes(), &mut wire);

        let socket = Client::connect(self.server.addr, QUERY).await.into_socket();
        let content = format!("meanwhile {n}");
        let (response, _) =
            tokio::join!(converse(socket, &wire), self.server.send_message(&self.guild, &self.ann, &content));
        let printable: Vec<_> = payloads.iter().map(|payload| String::from_utf8_lossy(payload)).collect();
        let expected = expected(messages, &payloads);
        prop_assert!(
            expected.is_met(&response),
            "{:#?}\n{:?} instead of {:?}",
            printable,
            response,
            expected
        );

        while bystander.next_content().await != content {}
        if n.is_multiple_of(LOGIN_EVERY) {
            let mut new = self.server.session(&self.ben, ALL_INTENTS).await;
            new.heartbeat().await;
            prop_assert_eq!(new.close(1000).await, 1000);
        }
        prop_assert_eq!(self.server.host.tasks.connection_panics(), 0, "{:#?}", printable);
        Ok(())
    }
}

impl Expected {
    fn is_met(&self, response: &Response) -> bool {
        let heartbeats = response.payloads.iter().filter(|payload| payload["op"] == 11).count();
        let is_known = |payload: &Value| matches!(payload["op"].as_u64(), Some(0 | 7 | 9 | 11));
        let is_allowed = match response.code {
            // The server echoed our close frame, so it accepted all payloads, including the last heartbeat.
            Some(1000) => (self.may_lack_session || self.may_have_session) && heartbeats >= self.heartbeats,
            Some(code) => self.codes.contains(&code),
            None => false,
        };
        is_allowed && response.payloads.iter().all(is_known)
    }
}

/// Computes the allowed outcomes of a conversation.
fn expected(messages: &[ClientMessage], payloads: &[Vec<u8>]) -> Expected {
    let mut current =
        Expected { may_lack_session: true, may_have_session: false, codes: BTreeSet::new(), heartbeats: 1 };
    for (message, payload) in messages.iter().zip(payloads) {
        // An invalid message closes the connection on arrival, even before earlier payloads are handled.
        current.codes.extend(message.message_error(payload).into_iter().flatten());
        let mut next = Expected { may_lack_session: false, may_have_session: false, ..current };
        for (is_possible, has_session) in
            [(current.may_lack_session, false), (current.may_have_session, true)]
        {
            if is_possible {
                let outcome = message.outcomes(payload, has_session);
                next.codes.extend(outcome.codes);
                next.may_lack_session |= outcome.may_continue && !has_session;
                next.may_have_session |= outcome.may_open_session || (outcome.may_continue && has_session);
            }
        }
        next.heartbeats += usize::from(message.case.is_heartbeat);
        current = next;
    }
    current
}

/// Sends all frames and reads until a close frame or EOF.
async fn converse(mut socket: TcpStream, wire: &[u8]) -> Response {
    let (mut response, mut unread) = (Response::default(), Vec::new());
    let exchange = async {
        // The server may have closed the connection already.
        drop(socket.write_all(wire).await);
        while response.code.is_none() {
            while let Some((opcode, payload)) = next_frame(&mut unread) {
                match opcode {
                    1 => response.payloads.push(serde_json::from_slice(&payload).unwrap()),
                    8 => response.code = payload.first_chunk().map(|code| u16::from_be_bytes(*code)),
                    10 => assert_eq!(payload, b"still there?"),
                    other => panic!("unexpected opcode {other}"),
                }
            }
            if response.code.is_none() && !matches!(socket.read_buf(&mut unread).await, Ok(1..)) {
                break;
            }
        }
    };
    timeout(HANG, exchange).await.expect("timed out waiting for the server to close");
    response
}

/// Parses the next server frame, if it is complete.
fn next_frame(unread: &mut Vec<u8>) -> Option<(u8, Vec<u8>)> {
    let (first_byte, short) = (*unread.first()?, *unread.get(1)?);
    let (from, length) = match short {
        126 => (4, usize::from(u16::from_be_bytes(*unread.get(2..)?.first_chunk()?))),
        127 => (10, u64::from_be_bytes(*unread.get(2..)?.first_chunk()?) as usize),
        short => (2, usize::from(short)),
    };
    let payload = unread.get(from..from + length)?.to_vec();
    unread.drain(..from + length);
    assert_eq!(first_byte & 0xf0, 0x80, "frames are unfragmented and use no extensions");
    Some((first_byte & 0x0f, payload))
}

/// Checks one property against one server.
fn check(name: &'static str, conversations: impl Strategy<Value = Vec<ClientMessage>>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (fixture, bystander) = runtime.block_on(Fixture::start());
    let (bystander, n) = (RefCell::new(bystander), RefCell::new(0));
    let (source_file, test_name) = (Some(file!()), Some(name));
    let config = Config { source_file, test_name, max_shrink_iters: 200, ..Config::default() };
    let mut runner = TestRunner::new(config);
    let outcome = runner.run(&conversations, |messages| {
        *n.borrow_mut() += 1;
        runtime.block_on(fixture.check(*n.borrow(), &messages, &mut bystander.borrow_mut()))
    });
    if let Err(failure) = outcome {
        panic!("{failure}\n{runner}");
    }
    runtime.block_on(fixture.check(0, &[], &mut bystander.borrow_mut())).unwrap();
}

#[test]
fn generated_payloads_are_handled_or_rejected() {
    check("generated_payloads_are_handled_or_rejected", grammar::generated_conversations());
}

#[test]
fn mutated_payloads_do_not_affect_other_clients() {
    check("mutated_payloads_do_not_affect_other_clients", grammar::mutated_conversations());
}

#[test]
fn oracle_rejects_wrong_responses() {
    let response = |code, heartbeats| Response { payloads: vec![json!({"op": 11}); heartbeats], code };
    let expected = expected(&[], &[]);
    assert!(expected.is_met(&response(Some(1000), 1)));
    for invalid in [response(Some(1000), 0), response(Some(4002), 1), response(None, 1)] {
        assert!(!expected.is_met(&invalid), "{invalid:?}");
    }
    let unexpected_op = Response { payloads: vec![json!({"op": 11}), json!({"op": 3})], code: Some(1000) };
    assert!(!expected.is_met(&unexpected_op));
}
