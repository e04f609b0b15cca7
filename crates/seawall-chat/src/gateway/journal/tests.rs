use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use seawall_policy::{Mono, Wall};
use seawall_store::Position;
use tempfile::TempDir;

use super::*;
use crate::event::{EventKind, intents};
use crate::gateway::acks::Acks;
use crate::gateway::cursor::{ClientShard, SessionCursor};
use crate::gateway::entry::{Checkpoint, Entry, EntryBody, Recipients, SessionId};
use crate::gateway::fixture::new_cursor;
use crate::gateway::view::View;
use crate::id::Id;

const BOOT: &str = "b";
const KEEP: Duration = Duration::from_secs(600);

fn options(root: &Path) -> Options {
    Options {
        root: root.to_owned(),
        gateway: "0000abcd".to_owned(),
        boot_id: BOOT.to_owned(),
        histories: Box::default(),
        segment_age: Duration::from_secs(60),
        segment_bytes: 1 << 20,
        retention: KEEP,
        skip_writes: false,
    }
}

fn secs(s: u64) -> Mono {
    Mono(s * 1_000_000_000)
}

fn message(lsn: u64, guild: u64, text: &str) -> Entry {
    let to = Recipients::Channel { guild: Id(guild), channel: Id(lsn % 3) };
    let (origin, t, d) = (Some((0, Position(lsn))), EventKind::MessageCreate, Bytes::from(text.to_owned()));
    Entry { lsn, body: EntryBody::Dispatch { origin, to, t, author: None, mentions: Box::default(), d } }
}

fn progress(lsn: u64) -> Entry {
    Entry { lsn, body: EntryBody::Progress { positions: [Position(lsn)].into() } }
}

fn checkpoint(session: u8, seq: u64, lsn: u64) -> Checkpoint {
    let view = View::new([(Id(1), [].into())]);
    let (user, session) = (Id(u64::from(session)), SessionId([session; 16]));
    let cursor = SessionCursor { session, user, intents: intents::KNOWN, seq, lsn, view, ..new_cursor() };
    Checkpoint { token_hash: [0; 32], generation: 1, cursor }
}

fn checkpoint_entry(lsn: u64, checkpoint: &Checkpoint) -> Entry {
    Entry { lsn, body: EntryBody::Checkpoint(Box::new(checkpoint.clone())) }
}

fn read(dir: &Path, after: u64) -> Result<Vec<Entry>, JournalError> {
    Reader::open(dir, BOOT)?.entries(after)?.collect()
}

fn create(positions: &[Position]) -> (TempDir, Writer) {
    let root = tempfile::tempdir().unwrap();
    let writer = Writer::create(options(root.path()), secs(0), positions).unwrap();
    (root, writer)
}

fn load(dir: &Path) -> LoadedJournal {
    Reader::open(dir, BOOT).unwrap().load(1 << 20).unwrap()
}

fn segment(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("{index:08}.journal"))
}

#[test]
fn appended_entries_are_read_across_segments() {
    let (_root, mut writer) = create(&[Position(5)]);
    let all: Vec<_> = (1..=9).map(|lsn| message(lsn, 1, "{}")).collect();
    writer.append(&all[..4]).unwrap();
    assert!(!writer.is_due(secs(59)) && writer.is_due(secs(60)));
    writer.roll(secs(60), &[checkpoint(1, 0, 0)]).unwrap();
    writer.append(&all[4..]).unwrap();
    writer.append([&progress(9)]).unwrap();
    let numbered = |after| -> Vec<_> {
        read(writer.dir(), after).unwrap().into_iter().filter(|e| e.body.is_numbered()).collect()
    };
    assert_eq!(numbered(0), all);
    assert_eq!(numbered(4), all[4..]);
    assert_eq!(numbered(7), all[7..]);
    let loaded = load(writer.dir());
    assert_eq!(loaded.checkpoints, HashMap::from([(SessionId([1; 16]), checkpoint(1, 0, 0))]));
    let slots: Vec<_> = loaded.batch.after(0).unwrap().iter().map(|s| s.entry().clone()).collect();
    assert_eq!((slots, &*loaded.positions), (all, &[Position(9)][..]));
}

#[test]
fn full_segment_is_due_to_roll() {
    let (_root, mut writer) = create(&[]);
    writer.append([&message(1, 1, &"x".repeat(1 << 20))]).unwrap();
    assert!(writer.is_due(secs(0)));
}

#[test]
fn only_resumable_sessions_are_loaded() {
    let (_root, mut writer) = create(&[]);
    let (old, new, ended) = (checkpoint(1, 1, 0), checkpoint(1, 3, 2), checkpoint(2, 1, 0));
    let checkpoints = [checkpoint_entry(0, &old), checkpoint_entry(0, &ended)];
    writer.append(checkpoints.iter().chain(&[message(1, 1, "1"), message(2, 1, "2")])).unwrap();
    let end = Entry { lsn: 2, body: EntryBody::SessionEnded { session: ended.cursor.session } };
    writer.append(&[checkpoint_entry(2, &new), end, message(3, 1, "3")]).unwrap();
    let reader = Reader::open(writer.dir(), BOOT).unwrap();
    let loaded = reader.load(1).unwrap();
    assert_eq!(loaded.checkpoints, HashMap::from([(new.cursor.session, new)]));
    assert_eq!((loaded.batch.after(2).unwrap().len(), loaded.batch.after(1).is_none()), (1, true));
}

#[test]
fn load_includes_metadata_appended_between_passes() {
    let (_root, mut writer) = create(&[Position(0)]);
    let (stays, ends, moving) = (checkpoint(1, 0, 0), checkpoint(2, 0, 0), checkpoint(3, 0, 0));
    let checkpoints = [&stays, &ends, &moving].map(|checkpoint| checkpoint_entry(0, checkpoint));
    writer.append(checkpoints.iter().chain(&[message(1, 1, "one"), progress(1)])).unwrap();
    let reader = Reader::open(writer.dir(), BOOT).unwrap();
    let metadata = reader.read_metadata().unwrap();
    writer.append(&[message(2, 1, "two"), progress(2)]).unwrap();
    let moved = Checkpoint { generation: 2, ..checkpoint(3, 2, 2) };
    let ended = Entry { lsn: 2, body: EntryBody::SessionEnded { session: ends.cursor.session } };
    writer.append(&[checkpoint_entry(2, &moved), ended, message(3, 1, "three"), progress(3)]).unwrap();
    let loaded = reader.load_entries(metadata, 1 << 20).unwrap();
    assert_eq!(loaded.batch.head(), 3);
    assert_eq!(&*loaded.positions, &[Position(3)], "the positions cover the new entries");
    let both = [stays, moved].map(|checkpoint| (checkpoint.cursor.session, checkpoint));
    assert_eq!(loaded.checkpoints, HashMap::from(both), "the checkpoints reflect the new entries");
}

#[test]
fn load_keeps_the_newest_entries_within_the_limit() {
    let (_root, mut writer) = create(&[]);
    let (pinned, recent) = (checkpoint(1, 1, 0), checkpoint(2, 3, 2));
    writer.append(&[checkpoint_entry(0, &pinned), message(1, 1, "111"), message(2, 1, "22")]).unwrap();
    writer.append(&[checkpoint_entry(2, &recent), message(3, 1, "333"), message(4, 1, "4")]).unwrap();
    let reader = Reader::open(writer.dir(), BOOT).unwrap();
    assert_eq!(reader.load(9).unwrap().checkpoints.len(), 2);
    let loaded = reader.load(4).unwrap();
    assert_eq!(loaded.checkpoints, HashMap::from([(recent.cursor.session, recent)]));
    assert_eq!((loaded.batch.after(2).unwrap().len(), loaded.batch.head()), (2, 4));
    assert!(reader.load(3).unwrap().checkpoints.is_empty());
}

#[test]
fn large_checkpoints_are_split_across_records() {
    let (_root, mut writer) = create(&[]);
    // Each id takes eight bytes.
    let hidden = (0..RECORD_MAX as u64 / 40).map(|n| Id(u64::MAX - n)).rev().collect();
    let view = View::new([(Id(1), hidden)]);
    let mut checkpoints = [0, 1, 2, 3, 4].map(|n| checkpoint(n, 0, 0));
    checkpoints.iter_mut().for_each(|checkpoint| checkpoint.cursor.view = view.clone());
    writer.roll(secs(60), &checkpoints).unwrap();
    let loaded = load(writer.dir());
    assert_eq!(loaded.checkpoints.len(), checkpoints.len());
}

#[test]
fn segment_header_positions_exclude_failed_appends() {
    let (_root, mut writer) = create(&[Position(0)]);
    writer.append(&[checkpoint_entry(0, &checkpoint(1, 0, 0)), message(1, 1, "one"), progress(1)]).unwrap();
    writer.set_disk_full(true);
    writer.append(&[message(2, 1, "two"), progress(2)]).unwrap_err();
    writer.set_disk_full(false);
    writer.roll(secs(60), &[checkpoint(1, 0, 0)]).unwrap();
    let loaded = load(writer.dir());
    assert_eq!((loaded.batch.head(), &*loaded.positions), (1, &[Position(1)][..]));
}

#[test]
fn lock_shows_whether_the_writer_is_live() {
    let root = tempfile::tempdir().unwrap();
    let writer = Writer::create(options(root.path()), secs(0), &[]).unwrap();
    let reader = Reader::open(writer.dir(), BOOT).unwrap();
    assert!(reader.is_live().unwrap());
    let second = Writer::create(options(root.path()), secs(0), &[]);
    assert!(matches!(second, Err(JournalError::Locked { .. })));
    drop(writer);
    assert!(!reader.is_live().unwrap());
}

/// Writes two batches to each of two segments. Returns the second segment's length and head LSN after each
/// write.
fn write_two_segments() -> (TempDir, PathBuf, Vec<(u64, u64)>) {
    let (root, mut writer) = create(&[Position(0)]);
    writer.append(&[checkpoint_entry(0, &checkpoint(1, 0, 0)), message(1, 1, "one")]).unwrap();
    writer.append(&[message(2, 1, "two"), progress(2)]).unwrap();
    writer.roll(secs(60), &[checkpoint(1, 1, 1)]).unwrap();
    let file = segment(writer.dir(), 2);
    let mut ends = vec![(fs::metadata(&file).unwrap().len(), 2)];
    for batch in [&[message(3, 1, "three"), message(4, 1, "four"), progress(4)][..], &[message(5, 1, "five")]]
    {
        writer.append(batch).unwrap();
        ends.push((fs::metadata(&file).unwrap().len(), writer.head()));
    }
    (root, writer.dir().to_owned(), ends)
}

#[test]
fn torn_tail_yields_the_complete_batches() {
    let (_root, dir, ends) = write_two_segments();
    let file = segment(&dir, 2);
    let original = fs::read(&file).unwrap();
    for len in 0..=original.len() {
        fs::write(&file, &original[..len]).unwrap();
        let head = ends.iter().rev().find(|(end, _)| *end <= len as u64).map_or(2, |(_, head)| *head);
        let numbered = read(&dir, 0).unwrap().into_iter().filter(|e| e.body.is_numbered());
        assert_eq!(numbered.last().unwrap().lsn, head, "{len}");
        let loaded = load(&dir);
        let checkpoint = &loaded.checkpoints[&SessionId([1; 16])];
        let is_covered = loaded.batch.after(checkpoint.cursor.lsn).is_some();
        assert_eq!((loaded.batch.head(), is_covered), (head, true), "{len}");
        assert_eq!(loaded.positions[0].0, if head < 4 { 2 } else { 4 }, "{len}");
    }
}

#[test]
fn any_flipped_bit_is_detected() {
    let (_root, dir, _) = write_two_segments();
    for index in [1, 2] {
        let file = segment(&dir, index);
        let original = fs::read(&file).unwrap();
        for at in 0..original.len() {
            let mut bytes = original.clone();
            bytes[at] ^= 1 << (at % 8);
            fs::write(&file, &bytes).unwrap();
            let error = read(&dir, 0).unwrap_err();
            assert!(
                matches!(error, JournalError::Corrupt { .. } | JournalError::TooNew { .. }),
                "{at}: {error}"
            );
        }
        fs::write(&file, &original).unwrap();
    }
    read(&dir, 0).unwrap();
}

#[test]
fn truncated_or_missing_middle_segment_is_corruption() {
    let (_root, dir, _) = write_two_segments();
    let file = segment(&dir, 1);
    let original = fs::read(&file).unwrap();
    for len in 0..original.len() {
        fs::write(&file, &original[..len]).unwrap();
        assert!(matches!(read(&dir, 0), Err(JournalError::Corrupt { .. })), "{len}");
    }
    fs::write(&file, &original).unwrap();
    fs::rename(segment(&dir, 2), segment(&dir, 3)).unwrap();
    assert!(matches!(read(&dir, 0), Err(JournalError::Corrupt { .. })));
    fs::remove_file(&file).unwrap();
    assert!(
        matches!(read(&dir, 0), Err(JournalError::Corrupt { .. })),
        "the header's index does not match the file name"
    );
}

#[test]
fn other_boots_newer_formats_and_deleted_lsns_are_rejected() {
    let (_root, dir, _) = write_two_segments();
    assert!(matches!(Reader::open(&dir, "another"), Err(JournalError::OtherBoot { .. })));
    assert!(matches!(Reader::open(&dir.with_file_name("no"), BOOT), Err(JournalError::Directory { .. })));
    fs::remove_file(segment(&dir, 1)).unwrap();
    assert_eq!(read(&dir, 2).unwrap().iter().filter(|e| e.body.is_numbered()).count(), 3);
    assert!(matches!(read(&dir, 1), Err(JournalError::TooOld { .. })));
    let mut bytes = fs::read(segment(&dir, 2)).unwrap();
    bytes[8] = 2;
    fs::write(segment(&dir, 2), &bytes).unwrap();
    let error = read(&dir, 2).unwrap_err();
    assert!(error.to_string().ends_with("has format 2; this build reads up to 1"), "{error}");
}

#[test]
fn segment_is_kept_while_needed_plus_retention() {
    let (_root, mut writer) = create(&[]);
    let dir = writer.dir().to_owned();
    let first = || segment(&dir, 1).exists();
    writer.append(&[message(1, 1, ""), message(2, 1, "")]).unwrap();
    for minute in 1..30 {
        writer.roll(secs(minute * 60), &[checkpoint(1, 1, 1)]).unwrap();
    }
    assert!(first(), "a checkpoint still needs it");
    writer.roll(secs(30 * 60), &[checkpoint(1, 2, 2)]).unwrap();
    writer.roll(secs(39 * 60), &[]).unwrap();
    assert!(first());
    writer.roll(secs(40 * 60), &[]).unwrap();
    assert!(!first());
    assert!(segment(&dir, 31).exists(), "its retention started when it was closed");
}

#[test]
fn failed_write_is_reported_and_leaves_no_partial_record() {
    let (_root, mut writer) = create(&[]);
    writer.append([&message(1, 1, "one")]).unwrap();
    writer.set_disk_full(true);
    let retried = message(2, 1, "two");
    assert!(matches!(writer.append([&retried]), Err(JournalError::Segment { .. })));
    assert!(writer.append([&retried]).is_err());
    assert_eq!(writer.head(), 1);
    writer.set_disk_full(false);
    // Simulate the leftovers of a failed write.
    let file = segment(writer.dir(), 1);
    let mut bytes = fs::read(&file).unwrap();
    bytes.extend_from_slice(&[7; 4096]);
    fs::write(&file, &bytes).unwrap();
    writer.append([&retried]).unwrap();
    assert_eq!(read(writer.dir(), 0).unwrap(), [message(1, 1, "one"), retried]);
    // The leftovers are also removed when the next operation is a roll.
    let original = fs::metadata(&file).unwrap().len();
    writer.set_disk_full(true);
    writer.append([&message(3, 1, "three")]).unwrap_err();
    writer.set_disk_full(false);
    bytes = fs::read(&file).unwrap();
    bytes.extend_from_slice(&[7; 4096]);
    fs::write(&file, &bytes).unwrap();
    writer.roll(secs(60), &[]).unwrap();
    assert_eq!(fs::metadata(&file).unwrap().len(), original);
    writer.append([&message(3, 1, "three")]).unwrap();
    assert_eq!(read(writer.dir(), 0).unwrap().len(), 3);
}

#[test]
fn buffer_is_bounded_and_is_written_before_the_next_batch() {
    let (_root, mut writer) = create(&[Position(0)]);
    let half = "x".repeat(BUFFER_BYTES_MAX / 2);
    let entries = [message(1, 1, &half), message(2, 1, &half), message(3, 1, "last")];

    writer.set_disk_full(true);
    writer.append_or_buffer(&entries[..1]).unwrap();
    writer.append_or_buffer(&entries[1..2]).unwrap();
    assert!(writer.append_or_buffer(&entries[2..]).is_err());
    assert!(writer.roll(secs(60), []).is_err());

    writer.set_disk_full(false);
    writer.append(&entries[2..]).unwrap();
    assert!(!writer.has_buffered());
    assert!(read(writer.dir(), 0).unwrap() == entries);
}

#[test]
fn truncated_metadata_in_the_middle_is_corruption() {
    let (_root, mut writer) = create(&[]);
    writer.append([&message(1, 1, "one")]).unwrap();
    writer.append([&progress(1)]).unwrap();
    writer.roll(secs(60), &[]).unwrap();
    let file = segment(writer.dir(), 1);
    let original = fs::read(&file).unwrap();
    fs::write(&file, &original[..original.len() - 1]).unwrap();
    assert!(matches!(read(writer.dir(), 0), Err(JournalError::Corrupt { .. })));
}

#[test]
fn no_journal_failpoint_writes_nothing() {
    let root = tempfile::tempdir().unwrap();
    let mut writer =
        Writer::create(Options { skip_writes: true, ..options(root.path()) }, secs(0), &[]).unwrap();
    writer.append(&[checkpoint_entry(0, &checkpoint(1, 0, 0)), message(1, 1, "")]).unwrap();
    assert!(read(writer.dir(), 0).unwrap().is_empty());
}

#[test]
fn dead_journals_are_swept_after_retention() {
    let root = tempfile::tempdir().unwrap();
    let dead = Writer::create(options(root.path()), secs(0), &[]).unwrap().dir().to_owned();
    let alive = Options { gateway: "00001111".to_owned(), ..options(root.path()) };
    let alive = Writer::create(alive, secs(0), &[]).unwrap();
    fs::create_dir(root.path().join("other")).unwrap();
    let modified = fs::metadata(segment(&dead, 1)).unwrap().modified().unwrap();
    let ms = modified.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis();
    let at = |s: i64| Wall(i64::try_from(ms).unwrap() + s * 1000);
    assert!(sweep(root.path(), at(599), KEEP).unwrap().is_empty());
    assert_eq!(sweep(root.path(), at(602), KEEP).unwrap(), [dead]);
    assert!(alive.dir().exists() && root.path().join("other").exists());
}

proptest! {
    /// Any segment content is either read or rejected, and the entries before an error are a prefix of what
    /// was written.
    #[test]
    fn fuzz_corrupted_segment_yields_a_prefix(
        cut in any::<prop::sample::Index>(),
        at in any::<prop::sample::Index>(),
        junk in vec(any::<u8>(), 0..40),
    ) {
        let (_root, dir, _) = write_two_segments();
        let original = read(&dir, 0).unwrap();
        let file = segment(&dir, 2);
        let mut bytes = fs::read(&file).unwrap();
        let at = at.index(bytes.len());
        bytes.splice(at..at + cut.index(bytes.len() - at), junk);
        fs::write(&file, bytes).unwrap();
        if let Ok(reader) = Reader::open(&dir, BOOT) {
            let entries: Vec<_> = reader.entries(0).unwrap().map_while(Result::ok).collect();
            prop_assert_eq!(&entries[..], &original[..entries.len()]);
        }
    }
}

/// An operation on a gateway with three sessions.
#[derive(Debug, Clone)]
enum Step {
    Message {
        guild: u64,
        content: usize,
    },
    View {
        user: u64,
        guild: u64,
        hidden: Option<Vec<u64>>,
    },
    /// The session is flushed to the head.
    Flush(usize),
    /// The client acknowledges all but the last few dispatches.
    Heartbeat(usize, u64),
    /// The client disconnects, or resumes having missed the last few dispatches.
    Disconnect(usize),
    Resume(usize, u64),
    Roll,
    Wait(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let session = 0..3_usize;
    vec(
        prop_oneof![
            6 => (0..3_u64, 0..4_usize).prop_map(|(guild, content)| Step::Message { guild, content }),
            2 => (1..3_u64, 0..3_u64, prop::option::of(vec(0..3_u64, 0..3)))
                .prop_map(|(user, guild, hidden)| Step::View { user, guild, hidden }),
            4 => session.clone().prop_map(Step::Flush),
            2 => (session.clone(), 0..4_u64).prop_map(|(at, lag)| Step::Heartbeat(at, lag)),
            1 => session.clone().prop_map(Step::Disconnect),
            2 => (session, 0..6_u64).prop_map(|(at, lag)| Step::Resume(at, lag)),
            2 => Just(Step::Roll),
            2 => (1..200_u64).prop_map(Step::Wait),
        ],
        1..80,
    )
}

/// One session's state on the gateway and on the client.
struct Session {
    cursor: SessionCursor,
    acks: Acks,
    is_disconnected: bool,
    /// The dispatches that the client received: sequence number, LSN and whether they had content.
    received: Vec<(u64, u64, bool)>,
}

impl Session {
    fn checkpoint(&self) -> Checkpoint {
        Checkpoint { token_hash: [0; 32], generation: 1, cursor: self.acks.rewind(&self.cursor) }
    }
}

/// The dispatches that a replay yields after `seq`.
fn missed(checkpoint: &Checkpoint, entries: &[Entry], seq: u64) -> Vec<(u64, u64, bool)> {
    let mut cursor = checkpoint.cursor.clone();
    let received = entries.iter().filter_map(|e| cursor.step(e).map(|h| (h.seq, e.lsn, h.with_content)));
    received.filter(|(s, ..)| *s > seq).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// After any sequence of flushes, disconnects and resumes, the client has what one pass over all entries
    /// yields, exactly once and in order. The journal alone yields the same from its checkpoints.
    #[test]
    fn replay_matches_live_delivery(steps in steps()) {
        let root = tempfile::tempdir().unwrap();
        // Short enough that segments get deleted.
        let options = Options { retention: Duration::from_secs(100), ..options(root.path()) };
        let mut writer = Writer::create(options, secs(0), &[]).unwrap();
        let dir = writer.dir().to_owned();
        let mut now = 0;
        let mut all: Vec<Entry> = Vec::new();
        let users = [1, 1, 2];
        let mut first: Vec<Checkpoint> = (0..3).map(|at| checkpoint(at as u8 + 1, 2, 0)).collect();
        for (checkpoint, user) in first.iter_mut().zip(users) {
            checkpoint.cursor.user = Id(user);
        }
        // One session without the content intent, one with it, and one with half of the guilds.
        first[0].cursor.intents = intents::GUILD_MESSAGES;
        first[2].cursor.client_shard = ClientShard::new(0, 2).unwrap();
        let initial: Vec<_> = first.iter().map(|checkpoint| checkpoint_entry(0, checkpoint)).collect();
        writer.append(&initial).unwrap();
        let mut sessions: Vec<Session> = first
            .iter()
            .map(|checkpoint| Session {
                cursor: checkpoint.cursor.clone(),
                acks: Acks::new(&checkpoint.cursor, secs(0)),
                is_disconnected: false,
                received: Vec::new(),
            })
            .collect();
        for step in steps {
            let lsn = all.len() as u64 + 1;
            match step {
                Step::Message { guild, content } => {
                    let mut entry = message(lsn, guild << 22, "{}");
                    if let EntryBody::Dispatch { author, mentions, .. } = &mut entry.body {
                        *author = (content == 1).then_some(Id(1));
                        *mentions = if content == 2 { [Id(1), Id(2)].into() } else { Box::default() };
                    }
                    writer.append([&entry]).unwrap();
                    all.push(entry);
                }
                Step::View { user, guild, hidden } => {
                    let hidden = hidden.map(|h| h.into_iter().map(Id).collect());
                    let body = EntryBody::View { user: Id(user), guild: Id(guild << 22), hidden };
                    let entry = Entry { lsn, body };
                    writer.append([&entry]).unwrap();
                    all.push(entry);
                }
                Step::Flush(at) => {
                    let session = &mut sessions[at];
                    if !session.is_disconnected {
                        // An unaffected session skips ahead without stepping.
                        let from = session.cursor.lsn as usize;
                        if !all[from..].iter().any(|e| session.cursor.is_affected_by(e)) {
                            let mut stepped = session.cursor.clone();
                            prop_assert!(all[from..].iter().all(|e| stepped.step(e).is_none()));
                            session.cursor.skip_to(all.len() as u64);
                            prop_assert_eq!(&stepped, &session.cursor);
                        }
                        for entry in &all[from..] {
                            if let Some(delivery) = session.cursor.step(entry) {
                                session.received.push((delivery.seq, entry.lsn, delivery.with_content));
                            }
                        }
                    }
                }
                Step::Heartbeat(at, lag) => {
                    let Session { cursor, acks, is_disconnected, .. } = &mut sessions[at];
                    if !*is_disconnected {
                        acks.ack(cursor.seq.saturating_sub(lag), cursor, secs(now));
                    }
                }
                Step::Disconnect(at) => sessions[at].is_disconnected = true,
                Step::Resume(at, lag) => {
                    let session = &mut sessions[at];
                    let seq = session.cursor.seq.saturating_sub(lag).max(session.acks.seq());
                    session.received.retain(|(s, ..)| *s <= seq);
                    let checkpoint = session.checkpoint();
                    let entries = read(&dir, checkpoint.cursor.lsn).unwrap();
                    session.received.extend(missed(&checkpoint, &entries, seq));
                    session.cursor = checkpoint.cursor.clone();
                    session.cursor.seq = entries.iter().fold(checkpoint.cursor.seq, |s, e| session.cursor.step(e).map_or(s, |h| h.seq));
                    session.cursor.skip_to(all.len() as u64);
                    session.is_disconnected = false;
                }
                Step::Roll => {
                    let checkpoints: Vec<_> = sessions.iter().map(Session::checkpoint).collect();
                    writer.roll(secs(now), &checkpoints).unwrap();
                }
                Step::Wait(s) => now += s,
            }
        }
        let loaded = load(&dir);
        for (session, first) in sessions.iter().zip(&first) {
            let everything = missed(first, &all, 0);
            prop_assert!(everything.iter().map(|(s, ..)| *s).eq((3..).take(everything.len())), "contiguous");
            prop_assert_eq!(&session.received[..], &everything[..session.received.len()]);
            prop_assert_eq!(session.cursor.seq, 2 + session.received.len() as u64);
            // The journal's checkpoint covers everything that the client may have missed.
            let checkpoint = &loaded.checkpoints[&first.cursor.session];
            prop_assert!(checkpoint.cursor.seq <= session.acks.seq());
            for seq in session.acks.seq()..=session.cursor.seq {
                let mut cursor = checkpoint.cursor.clone();
                let slots = loaded.batch.after(cursor.lsn).expect("the needed entries are retained");
                let rest: Vec<_> = slots
                    .iter()
                    .filter_map(|slot| cursor.step(slot.entry()).map(|h| (h.seq, slot.entry().lsn, h.with_content)))
                    .filter(|(s, ..)| *s > seq)
                    .collect();
                prop_assert_eq!(&rest[..], &everything[(seq - 2) as usize..]);
            }
        }
    }
}
