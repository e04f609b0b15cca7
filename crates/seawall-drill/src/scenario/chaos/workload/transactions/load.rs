//! Each turn sends two transfers that share an account, two claims of one unique value, and a read of all accounts.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use seawall_policy::Rng;
use serde_json::{Value as Json, json};
use tokio::sync::watch;
use tokio::task::JoinError;
use tokio::time::sleep;

use super::log::{Reply, Turn};
use super::{ACCOUNTS, CLAIM, TRANSACTIONS, account, parse_snapshot, snapshot_request};
use crate::load::Failure;
use crate::scenario::chaos::record::Span;
use crate::scenario::chaos::site::Access;
use crate::scenario::chaos::workload::Shared;
use crate::scenario::chaos::workload::caller::{Caller, HttpRequest, text};
use crate::scenario::chaos::workload::history::System;
use crate::scenario::hosts::api;

const AMOUNT_MAX: u64 = 50;
/// Near enough to 0 that some transfers fail in their last operation.
const BALANCE_MIN: i64 = -100;

/// Plays turns until the sender of `running` is dropped. Requests in flight are completed and recorded.
pub(in crate::scenario::chaos::workload) async fn run(
    shared: Arc<Shared>,
    access: Arc<Access>,
    mut running: watch::Receiver<()>,
) -> Result<(), JoinError> {
    // The pace of the other writers.
    let pause = Duration::from_secs(if access.members.len() > 1 { 4 } else { 2 });
    let mut load = Load::new(&shared, &access);
    loop {
        tokio::select! {
            biased;
            _ = running.changed() => return Ok(()),
            () = sleep(pause) => {}
        }
        if super::is_set_up(&shared) {
            load.play_turn(&shared).await;
        }
    }
}

pub(super) struct Load {
    /// One for each request of a turn. Rivals use different hosts.
    clients: [Client; 5],
    /// The transfers whose outcome is unknown, which the next turn repeats.
    unsettled: [Option<u64>; 2],
}

impl Load {
    pub(super) fn new(shared: &Shared, access: &Arc<Access>) -> Load {
        let client = |index: usize| {
            let host = &access.members[index % access.members.len()];
            let token = shared.items.secret(System::Graph, 0);
            let endpoint = access.setup.balanced(host, System::Graph.service()).with_token(token);
            Client {
                caller: Caller::new(&shared.clock, access, System::Graph, Some(host), endpoint),
                error: None,
            }
        };
        Load { clients: std::array::from_fn(client), unsettled: [None; 2] }
    }

    pub(super) async fn play_turn(&mut self, shared: &Shared) {
        let number = shared.next_number();
        let numbers = [0, 1].map(|side: usize| self.unsettled[side].unwrap_or(2 * number + side as u64));

        // A repetition then goes through another host.
        self.clients.swap(0, 1);
        let [payer, rival_payer, claimant, rival_claimant, reader] = &mut self.clients;
        let start = shared.clock.now();
        let (paid, rival_paid, claimed, rival_claimed, read) = tokio::join!(
            payer.send(transfer(numbers[0]), |_| Some(())),
            rival_payer.send(transfer(numbers[1]), |_| Some(())),
            claimant.send(claim(number, 0), |created| created.get("id").map(text)),
            rival_claimant.send(claim(number, 1), |created| created.get("id").map(text)),
            reader.send(api::request(Method::POST, TRANSACTIONS, &snapshot_request()), parse_snapshot),
        );

        let transfers = [(numbers[0], paid), (numbers[1], rival_paid)];
        self.unsettled =
            transfers.each_ref().map(|(number, reply)| (*reply == Reply::Unknown).then_some(*number));
        shared.history.lock().transactions.turns.push(Turn {
            number,
            span: Span { start, end: shared.clock.now() },
            transfers: transfers.into(),
            claims: vec![claimed, rival_claimed],
            snapshot: if let Reply::Committed(snapshot) = read { Some(snapshot) } else { None },
            error: self.clients.iter().find_map(|client| client.error.clone()),
        });
    }
}

struct Client {
    caller: Caller,
    /// Why the last request failed.
    error: Option<String>,
}

impl Client {
    async fn send<T>(&mut self, request: HttpRequest, parse: fn(&Json) -> Option<T>) -> Reply<T> {
        let body = self.caller.send(request).await.and_then(|response| api::parse(&response));
        self.error = None;
        match body.and_then(|body| parse(&body).ok_or(Failure::WrongResponse("an object is missing"))) {
            Ok(value) => Reply::Committed(value),
            Err(Failure::Status(409)) => Reply::Refused,
            Err(failure) => {
                self.error = Some(format!("graph: a transaction: {}", self.caller.describe(&failure)));
                Reply::Unknown
            }
        }
    }
}

/// Transfers 2n and 2n + 1 share exactly one account, so a lost update changes the sum. They begin with different
/// accounts, so different processes may coordinate them.
fn transfer(number: u64) -> HttpRequest {
    let index = Rng::new(number / 2).below(ACCOUNTS) + number % 2;
    let from = account(index);
    let to = account(index + 1);
    let amount = 1 + Rng::new(!number).below(AMOUNT_MAX).cast_signed();

    let body = json!({"operations": [
        {"op": "increment", "id": to, "field": "transfers", "by": 1},
        {"op": "increment", "id": to, "field": "balance", "by": amount},
        {"op": "increment", "id": from, "field": "balance", "by": -amount, "min": BALANCE_MIN},
    ]});
    post(TRANSACTIONS, &format!("transfer-{number}"), &body)
}

fn claim(value: u64, side: usize) -> HttpRequest {
    post("/v1/objects", &format!("claim-{value}-{side}"), &json!({"type": CLAIM, "fields": {"value": value}}))
}

fn post(path: &str, key: &str, body: &Json) -> HttpRequest {
    let mut request = api::request(Method::POST, path, body);
    request.headers_mut().insert("idempotency-key", key.parse().expect("the key is ASCII"));
    request
}
