//! Rows that move from a file to PostgreSQL while others are written: nothing may be lost, and writers wait for a moment.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Rng};
use seawall_store::moving::{Move, MovePlants, Sum, verify};
use seawall_store::{Batch, Expect, Op, Sql, Written};

use super::writers::write_while;
use super::{Options, Plant, Row, SET, Size, TABLES, counted, folder, odd, open};
use crate::LabError;
use crate::bench::bars::Bar;
use seawall_testkit::servers::postgres::{self, USER};

/// Rows put in with one write.
const AT_ONCE: u64 = 1000;
/// Such writes under way.
const UNDER_WAY: u64 = 4;
const FILL: Sql = Sql { name: "fill", text: "INSERT INTO before (hk, id, body) VALUES ($1, $2, $3)" };

pub(super) fn run(
    bar: &Bar,
    options: &Options,
    size: Size,
    say: &mut dyn FnMut(String),
) -> Result<Row, LabError> {
    let folder = folder(None)?;
    fill(folder.path(), size.rows)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(LabError::io("start a runtime"))?;
    let server = runtime.block_on(postgres::start(None, None))?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let (from, to) =
        (folder.path().display().to_string(), format!("postgres://{USER}@{}/postgres", server.address()));
    let sums = |place: &str| -> Result<Vec<Sum>, LabError> {
        Ok(verify(place, None, &[(SET, TABLES)], &clock).map_err(odd("what a place holds"))?.tables)
    };
    let before = sums(&format!("sqlite://{from}"))?;
    let job = Move {
        from: folder.path().to_owned(),
        to: to.clone(),
        password_file: None,
        sets: vec![(SET, TABLES)],
        clock: clock.clone(),
        seed: 1,
        plants: MovePlants::default(),
    };
    let (work, (took, moved)) = write_while(&from, None, None, || {
        let begun = clock.now();
        let moved = job.run(|_| ControlFlow::Continue(())).map_err(odd("a move"))?;
        let took = clock.now().since(begun);
        // Writers go on where it is now.
        std::thread::sleep(size.time);
        Ok((took, moved))
    })?;
    let after = sums(&to)?;
    let rows = |table: &str| after.iter().find(|sum| sum.table == table).map_or(0, |sum| sum.rows);
    let is_same = before.iter().filter(|sum| sum.table == "before").all(|sum| after.contains(sum));
    if rows("written") != work.rows || !is_same {
        let detail =
            format!("{} rows of {}, those from before are the same: {is_same}", rows("written"), work.rows);
        return Err(LabError::Load { side: "PostgreSQL, after the move".to_owned(), errors: 1, detail });
    }
    let pause = moved.iter().map(|moved| moved.pause).max().unwrap_or_default();
    say(format!(
        "  a move of {} rows in {:.1} s while {} were written: none lost, none changed; the lock was held for {:.0} ms",
        size.rows,
        took.as_secs_f64(),
        work.rows,
        pause.as_secs_f64() * 1e3
    ));
    let waited = if options.plants(Plant::SlowServer) { took.as_secs_f64() } else { work.pause };
    Ok(counted("longest time without an answer, s", bar, waited, options, say))
}

/// Puts the rows in that are there before anything moves.
fn fill(folder: &Path, rows: u64) -> Result<(), LabError> {
    let (_files, set) = open(folder, None)?;
    let clock = SystemClock::new();
    let filling = (0..UNDER_WAY).map(async |one| {
        let mut rng = Rng::new(one + 100);
        for from in (one * AT_ONCE..rows).step_by((UNDER_WAY * AT_ONCE) as usize) {
            let op = |id: u64| {
                let args = vec![
                    rng.next_u64().cast_signed().into(),
                    id.cast_signed().into(),
                    "v".repeat(100).into(),
                ];
                Op { sql: &FILL, args, expect: Expect::Any }
            };
            let ops = (from..rows.min(from + AT_ONCE)).map(op).collect();
            let batch = Batch { hk: 0, key: None, owned: None, ops, tell: Vec::new() };
            let written = set.get(0).write(batch, clock.now() + Duration::from_secs(60)).await;
            if !matches!(written, Written::Committed { .. }) {
                return Err(format!("{written:?}"));
            }
        }
        Ok(())
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let done = runtime.map_err(LabError::io("start a runtime"))?.block_on(join_all(filling));
    let refused = done.into_iter().find_map(Result::err);
    refused.map_or(Ok(()), |detail| Err(LabError::Load { side: "a file".to_owned(), errors: 1, detail }))
}
