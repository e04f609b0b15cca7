use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Clock, Mono};
use seawall_store::Position;

use super::*;
use crate::event::EventKind;
use crate::gateway::backlog::{Copies, Missed};
use crate::gateway::cursor::SessionCursor;
use crate::gateway::entry::{Checkpoint, EntryBody, to_session};
use crate::gateway::fixture::{Fixture, new_cursor, progress};
use crate::gateway::frame::Slot;
use crate::gateway::journal::{JournalError, Options};
use crate::storage::{JOURNAL_ROW_BYTES, Storage};

const GATEWAY: &str = "a1";

fn writer() -> Writer {
    let options = Options {
        root: Default::default(),
        gateway: GATEWAY.to_owned(),
        boot_id: String::new(),
        histories: [].into(),
        segment_age: Duration::from_secs(60),
        segment_bytes: u64::MAX,
        retention: Duration::ZERO,
        skip_writes: false,
    };
    Writer::new(options, Mono(0), &[Position(0)])
}

fn message(lsn: u64, bytes: usize) -> Entry {
    Entry { lsn, body: to_session(new_cursor().session, EventKind::MessageCreate, vec![b'1'; bytes]) }
}

fn checkpoint(seq: u64, lsn: u64) -> Checkpoint {
    Checkpoint { token_hash: [0; 32], generation: 0, cursor: SessionCursor { seq, lsn, ..new_cursor() } }
}

/// Commits up to `rows` rows, each twice, as after an unknown outcome.
async fn commit(storage: &Storage, writer: &mut Writer, rows: usize) {
    for row in std::iter::from_fn(|| writer.take_row()).take(rows) {
        for _ in 0..2 {
            storage.journal_append(GATEWAY, &row, 0).await.unwrap();
        }
    }
}

async fn read(storage: &Storage) -> Reader {
    let mut reader = Reader::open(storage, GATEWAY).await.unwrap();
    reader.refresh(storage).await.unwrap();
    reader
}

#[tokio::test]
async fn batch_over_several_rows_and_pages_appears_only_when_complete() {
    let (fixture, mut writer) = (Fixture::new().await, writer());
    let batch = [message(1, 10), message(2, 10 * JOURNAL_ROW_BYTES), Entry { lsn: 2, body: progress(7) }];
    writer.append(&batch).unwrap();
    commit(&fixture.storage, &mut writer, 10).await;
    let mut reader = read(&fixture.storage).await;
    assert_eq!((reader.contents.head(), &*reader.contents.positions), (0, &[Position(0)][..]));
    commit(&fixture.storage, &mut writer, 1).await;
    reader.refresh(&fixture.storage).await.unwrap();
    assert_eq!(&*reader.contents.positions, [Position(7)]);
    assert!(reader.contents.after(0).unwrap().iter().map(|entry| entry.slot.entry()).eq(&batch[..2]));
}

#[tokio::test]
async fn older_segments_are_loaded_for_a_backlog_that_needs_them() {
    let (fixture, mut writer, session) = (Fixture::new().await, writer(), new_cursor().session);
    let missed = [Missed { slot: Arc::new(Slot::new(message(1, 1))), with_content: true }];
    let (backlog, _) = Copies::default().backlog(4, &missed, 0);
    writer.append(&[message(1, 1)]).unwrap();
    writer.append_backlog(checkpoint(5, 1), backlog).unwrap();
    for lsn in 2..5 {
        writer.append(&[message(lsn, 1)]).unwrap();
        writer.roll(Mono(0), &[checkpoint(5, 1)]).unwrap();
    }
    commit(&fixture.storage, &mut writer, usize::MAX).await;
    let mut reader = read(&fixture.storage).await;
    assert!(reader.contents.after(3).is_none(), "only the newest segment is loaded");
    let needed = [4, 5].map(|seq| reader.contents.needed_after(session, seq));
    assert_eq!(needed, [Some(0), Some(1)]);
    reader.extend_back(&fixture.storage, 0, 1).await.unwrap();
    assert!(reader.contents.after(3).is_none(), "the byte limit holds");
    reader.extend_back(&fixture.storage, 0, usize::MAX).await.unwrap();
    assert!(reader.contents.after(0).unwrap().iter().map(|entry| entry.slot.entry().lsn).eq(1..5));
}

#[tokio::test]
async fn segment_is_not_used_until_all_its_checkpoints_are_committed() {
    let (fixture, mut writer) = (Fixture::new().await, writer());
    let entry = Entry { lsn: 0, body: EntryBody::Checkpoint(Box::new(checkpoint(1, 0))) };
    writer.append(&[entry]).unwrap();
    let mut other = checkpoint(1, 0);
    other.cursor.session.0 = [2; 16];
    let mut all = vec![other; JOURNAL_ROW_BYTES / 50];
    all.push(checkpoint(2, 0));
    writer.roll(Mono(0), &all).unwrap();
    for (rows, seq) in [(1, 1), (usize::MAX, 2)] {
        commit(&fixture.storage, &mut writer, rows).await;
        let reader = read(&fixture.storage).await;
        assert_eq!(reader.contents.sessions[&new_cursor().session].0.cursor.seq, seq);
    }
}

#[test]
fn positions_alone_wait_and_the_buffer_is_bounded() {
    let mut writer = writer();
    writer.take_row().unwrap();
    writer.append(&[Entry { lsn: 0, body: progress(3) }]).unwrap();
    writer.append_progress(Mono(1)).unwrap();
    assert!(writer.take_row().is_none());
    writer.append_progress(Mono(0) + Duration::from_secs(10)).unwrap();
    assert!(writer.take_row().is_some());
    writer.append(&[message(1, 16 << 20)]).unwrap();
    assert!(matches!(writer.append(&[message(2, 1)]), Err(JournalError::Behind)));
    assert_eq!(writer.head(), 1);
}

#[tokio::test]
async fn rows_of_a_dead_gateway_are_swept_after_the_documented_time() {
    let (fixture, mut writer) = (Fixture::new().await, writer());
    let (hub, storage) = (fixture.hub().await, &fixture.storage);
    let first = writer.take_row().unwrap();
    storage.journal_fence(GATEWAY, "old", 0).await.unwrap();
    let seen = storage.journal_append(GATEWAY, &first, 0).await.unwrap()[0].id;
    for (minutes, is_kept) in [(33, true), (2, false)] {
        fixture.clock.advance_wall(Duration::from_secs(minutes * 60));
        hub.housekeeping.sweep_journal_rows().await;
        assert_eq!(Reader::open(storage, GATEWAY).await.is_ok(), is_kept, "at {:?}", fixture.clock.wall());
    }
    // The gateway was only frozen.
    writer.append(&[message(1, 1)]).unwrap();
    storage.journal_fence(GATEWAY, "new", 0).await.unwrap();
    let fences = storage.journal_append(GATEWAY, &writer.take_row().unwrap(), 0).await.unwrap();
    assert!(matches!(&fences[..], [fence] if fence.session == "new" && fence.id > seen), "{fences:?}");
    let mut reader = Reader::open(storage, GATEWAY).await.unwrap();
    assert!(matches!(reader.refresh(storage).await, Err(ReadError::Missing)));
}
