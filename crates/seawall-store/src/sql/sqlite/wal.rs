//! Room in the write-ahead file, made before SQLite needs it.
//!
//! SQLite lets the file grow by a page at a time. The kernel then caches it in single pages for as long as it lives, and
//! brings each to the disk as a piece of its own. What was first written in large pieces stays in large pieces (ext4 since
//! Linux 6.16, XFS): 80 pages are synced in 0.65 ms instead of 1.2. And a commit that does not lengthen the file need not
//! wait for the file system's own records. PostgreSQL fills its log with zeros for that reason.
//!
//! ## Why this is safe
//!
//! Zeros are only ever appended, by who holds the database's write lock, so nobody writes frames meanwhile. They are no
//! frame: recovery ends there as it does at the end of the file. SQLite's locks are on the other two files, so closing this
//! one drops none.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};

use rusqlite::Connection;

use crate::limits;

/// What is written at a time. Larger pieces gain nothing more.
static ZEROS: [u8; 64 << 10] = [0; _];

/// Lengthens the file if SQLite had to. Only within a transaction that writes.
pub(super) fn preallocate(connection: &Connection) -> io::Result<()> {
    let Some(database) = connection.path() else { return Ok(()) };
    let mut file = File::options().append(true).open(format!("{database}-wal"))?;
    // Not by its metadata: a file whose times were looked at gets a new one with the next write, and that is synced too.
    let len = file.seek(SeekFrom::End(0))?;
    let missing = (wanted(len) - len) as usize;
    // The odd part first, so that the others begin where the kernel's pieces do.
    file.write_all(&ZEROS[..missing % ZEROS.len()])?;
    (0..missing / ZEROS.len()).try_for_each(|_| file.write_all(&ZEROS))
}

/// The length for a file that has reached `len` bytes: less than twice that, so that a quiet shard stays small.
fn wanted(len: u64) -> u64 {
    if len < ZEROS.len() as u64 || len >= limits::WAL_BYTES_KEPT as u64 {
        return len;
    }
    len.next_power_of_two().min(len.next_multiple_of(limits::WAL_STEP_MAX))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::connect;
    use super::*;

    #[test]
    fn a_file_doubles_then_grows_in_steps_and_only_when_it_was_outgrown() {
        const MIB: u64 = 1 << 20;
        let lengths = [(0, 0), (4152, 4152), (MIB + 1, 2 * MIB), (17 * MIB, 20 * MIB), (65 * MIB, 65 * MIB)];
        for (len, then) in lengths {
            assert_eq!((wanted(len), wanted(then)), (then, then));
        }
    }

    #[test]
    fn commits_before_and_within_the_room_are_recovered_after_a_crash() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let connection = connect(&path("live"), true).unwrap();
        connection.pragma_update(None, "journal_mode", "WAL").unwrap();
        connection.execute_batch("CREATE TABLE t (v)").unwrap();
        for _ in 0..6 {
            connection.execute_batch("BEGIN IMMEDIATE").unwrap();
            preallocate(&connection).unwrap();
            connection.execute_batch("INSERT INTO t VALUES (randomblob(100000)); COMMIT").unwrap();
        }
        fs::copy(path("live"), path("crashed")).unwrap();
        assert_eq!(fs::copy(path("live-wal"), path("crashed-wal")).unwrap(), 1 << 20);
        let crashed = connect(&path("crashed"), false).unwrap();
        let bytes: i64 = crashed.query_row("SELECT sum(length(v)) FROM t", [], |row| row.get(0)).unwrap();
        assert_eq!(bytes, 600_000);
    }
}
