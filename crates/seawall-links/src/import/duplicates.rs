//! Detects a code that maps to two different URLs in one file, using nearly constant memory.
//!
//! Hashes are partitioned by code and spilled to disk. Each partition is then sorted separately.
//! `hk` is the shard-key hash.

use std::io::{self, BufWriter, Read, Seek, Write};

use seawall_policy::placement::hash::hk;
use tempfile::SpooledTempFile;

/// Few enough for any limit on open files.
const PARTITIONS: u64 = 256;
/// Bytes of a partition that stay in memory: up to about 170,000 links need no temporary file.
const PARTITION_MEMORY_MAX: usize = 16 * 1024;

pub(super) struct Duplicates {
    /// Triples of the code's hash, the line and the URL's hash, big-endian so that they sort as bytes.
    partitions: Vec<BufWriter<SpooledTempFile>>,
}

impl Duplicates {
    pub(super) fn new() -> Duplicates {
        let partition = |_| BufWriter::new(SpooledTempFile::new(PARTITION_MEMORY_MAX));
        Duplicates { partitions: (0..PARTITIONS).map(partition).collect() }
    }

    pub(super) fn add(&mut self, code: &str, url: &str, line: u64) -> io::Result<()> {
        let code = hk(code.as_bytes()) as u64;
        let triple = [code, line, hk(url.as_bytes()) as u64].map(u64::to_be_bytes);
        self.partitions[(code % PARTITIONS) as usize]
            .write_all(triple.as_flattened())
            .map_err(with_tmpdir_hint)
    }

    /// Returns the two line numbers of the conflict whose second line comes first.
    pub(super) fn first_conflict(self) -> io::Result<Option<(u64, u64)>> {
        let mut conflicts = Vec::new();
        for partition in self.partitions {
            let mut bytes = Vec::new();
            let mut file = partition.into_inner().map_err(|e| with_tmpdir_hint(e.into_error()))?;
            file.rewind().and_then(|()| file.read_to_end(&mut bytes)).map_err(with_tmpdir_hint)?;
            let triples = bytes.as_chunks_mut::<8>().0.as_chunks_mut::<3>().0;
            triples.sort_unstable();
            let conflict = |pair: &[[[u8; 8]; 3]]| {
                let ([code, first, url], [next_code, second, next_url]) = (pair[0], pair[1]);
                (code == next_code && url != next_url)
                    .then(|| (u64::from_be_bytes(first), u64::from_be_bytes(second)))
            };
            conflicts.extend(triples.windows(2).filter_map(conflict).min_by_key(|(_, second)| *second));
        }
        Ok(conflicts.into_iter().min_by_key(|(_, second)| *second))
    }
}

fn with_tmpdir_hint(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot use a temporary file: {error}; set TMPDIR to a directory with free space"
    ))
}
