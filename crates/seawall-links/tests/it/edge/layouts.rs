//! Splits and moves under a running redirect-only process.

use std::ops::ControlFlow;

use seawall_store::moving::{Move, Plan, Reshard};
use seawall_testkit::needs;

use super::*;

/// Enough codes for both halves of a split.
const CODES: [&str; 8] = ["one", "two", "three", "four", "five", "six", "seven", "eight"];

#[tokio::test]
async fn split_is_followed_on_the_standby() {
    needs!(POSTGRES);
    let primary = primary(&[]).await;
    let standby = standby_of(&primary).await;
    let mut full = Node::full(&primary.url()).await;
    let mut edge = Node::edge(&reader(&standby)).await;
    for code in CODES {
        full.create(json!({"alias": code})).await;
        edge.wait_for(code, TO_OLD).await;
    }
    let split = Reshard {
        data: full.data.path().to_owned(),
        databases: vec![Server::parse(&primary.url(), None).unwrap()],
        sets: vec![(SET, SCHEMA)],
        plan: Plan::Split { shard: Some(0), to: None },
        clock: full.clock.clone(),
        seed: 1,
        failpoints: Default::default(),
    };
    host().tasks.blocking(move || split.run(|_| ControlFlow::Continue(())).unwrap()).await.unwrap();
    assert_eq!([full.reopen().await, edge.reopen().await], [Outdated::Resharded; 2]);
    assert_eq!(edge.set.len(), 2);
    for code in CODES {
        edge.wait_for(code, TO_OLD).await;
        full.edit(code).await;
        edge.wait_for(code, TO_NEW).await;
    }
}

#[tokio::test]
async fn move_to_postgresql_and_back_is_followed() {
    needs!(POSTGRES);
    let primary = primary(&[]).await;
    let full = Node::full("").await;
    let mut edge = Node::start(edge_config(), "", Some(full.data.path())).await;
    let job = Arc::new(Move {
        from: full.data.path().to_owned(),
        to: primary.url(),
        password_file: None,
        sets: vec![(SET, SCHEMA)],
        clock: full.clock.clone(),
        seed: 1,
        plants: Default::default(),
    });
    for (code, is_back) in [("there", false), ("back", true)] {
        full.create(json!({"alias": code})).await;
        edge.wait_for(code, TO_OLD).await;
        let (job, go_on) = (job.clone(), |_: &seawall_store::moving::Progress<'_>| ControlFlow::Continue(()));
        let step = move || if is_back { job.roll_back(go_on) } else { job.run(go_on) }.unwrap();
        host().tasks.blocking(step).await.unwrap();
        edge.reopen().await;
        assert_eq!(edge.set.get(0).is_local(), is_back);
        edge.wait_for(code, TO_OLD).await;
        full.edit(code).await;
        edge.wait_for(code, TO_NEW).await;
    }
}
