//! Preallocates space in SQLite's write-ahead file.
//!
//! SQLite grows the file one page at a time. The kernel then caches it in single pages for the file's
//! lifetime and writes each back separately. Data first written in large chunks stays in large folios (ext4
//! since Linux 6.16, XFS): 80 pages sync in 0.65 ms instead of 1.2. A commit that does not extend the file
//! also need not wait for file system metadata. PostgreSQL zero-fills its WAL for the same reason.
//!
//! ## Why this is safe
//!
//! Zeros are only appended, and only under the database's write lock, so no frames are written concurrently.
//! Zeros are not a valid frame: recovery stops there as at the end of the file. SQLite's locks are on the
//! other two files, so closing this one releases none.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};

use rusqlite::Connection;

use crate::limits;

/// The chunk written at a time. Larger chunks gain nothing.
static ZEROS: [u8; 64 << 10] = [0; _];

/// Extends the file if SQLite has outgrown the preallocated space. Call only inside a write transaction.
pub(super) fn preallocate(connection: &Connection) -> io::Result<()> {
    let Some(database) = connection.path() else { return Ok(()) };
    let mut file = File::options().append(true).open(format!("{database}-wal"))?;
    // Not from the metadata: once a file's timestamps are read, the next write updates them, and that has to
    // be synced too.
    let len = file.seek(SeekFrom::End(0))?;
    let missing = (target_len(len) - len) as usize;
    // Write the remainder first, so that the full chunks align with the kernel's folios.
    file.write_all(&ZEROS[..missing % ZEROS.len()])?;
    (0..missing / ZEROS.len()).try_for_each(|_| file.write_all(&ZEROS))
}

/// The target length for a file of `len` bytes: less than double, so that a quiet shard stays small.
fn target_len(len: u64) -> u64 {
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
    fn file_doubles_then_grows_in_steps() {
        const MIB: u64 = 1 << 20;
        let lengths = [(0, 0), (4152, 4152), (MIB + 1, 2 * MIB), (17 * MIB, 20 * MIB), (65 * MIB, 65 * MIB)];
        for (len, expected) in lengths {
            assert_eq!((target_len(len), target_len(expected)), (expected, expected));
        }
    }

    #[test]
    fn commits_in_preallocated_file_survive_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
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
