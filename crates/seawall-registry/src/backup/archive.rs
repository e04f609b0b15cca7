//! The container that `consul snapshot save` insists on: a gzipped tar file with metadata, the state and checksums.
//!
//! The state inside is an ordinary backup, which Consul's servers cannot read.

use std::io::{self, Read};

use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use ring::digest::{SHA256, digest};
use seawall_consensus::SNAPSHOT_BYTES_MAX;
use serde_json::{Value, json};

const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// Consul's is 1. Its CLI accepts any, and its servers refuse an unknown one before they touch their state.
const VERSION: u64 = 1000;
/// Room for everything but the state.
const OVERHEAD_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("the archive is damaged")]
    Damaged(#[from] io::Error),
    #[error("the archive does not have {META} and {STATE}")]
    Incomplete,
    #[error("the archive holds more than {0} bytes")]
    TooLarge(u64),
    #[error("it is a snapshot of a Consul server; copy a running Consul with `seawall registry import`")]
    FromConsul,
}

pub(crate) fn pack(backup: &[u8], index: u64) -> io::Result<Vec<u8>> {
    let meta =
        json!({"Version": VERSION, "ID": format!("seawall-{index}"), "Index": index, "Size": backup.len()});
    pack_with(meta.to_string().as_bytes(), backup)
}

fn pack_with(meta: &[u8], state: &[u8]) -> io::Result<Vec<u8>> {
    let sums = format!("{}  {META}\n{}  {STATE}\n", sha256(meta), sha256(state));

    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    for (name, content) in [(META, meta), (STATE, state), (SUMS, sums.as_bytes())] {
        let mut header = tar::Header::new_ustar();
        header.set_mode(0o600);
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, name, content)?;
    }
    archive.into_inner()?.finish()
}

fn sha256(bytes: &[u8]) -> String {
    digest(&SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Takes the backup out of a file of `consul snapshot save`. Any other file is returned as it is.
pub fn unpack(file: Vec<u8>) -> Result<Vec<u8>, ArchiveError> {
    if file.starts_with(&GZIP_MAGIC) { read_state(&file, SNAPSHOT_BYTES_MAX) } else { Ok(file) }
}

/// The listed checksums are not needed: gzip has one, and so has the backup.
fn read_state(file: &[u8], bytes_max: u64) -> Result<Vec<u8>, ArchiveError> {
    let mut archive = tar::Archive::new(GzDecoder::new(file).take(bytes_max + OVERHEAD_BYTES_MAX));
    let mut meta = Value::Null;
    let mut state = Vec::new();
    for entry in archive.entries()?.raw(true) {
        let mut entry = entry?;
        if entry.size() > bytes_max {
            return Err(ArchiveError::TooLarge(bytes_max));
        }

        let name = entry.path_bytes().into_owned();
        if name == META.as_bytes() {
            meta = serde_json::from_reader(entry.take(OVERHEAD_BYTES_MAX)).map_err(io::Error::from)?;
        } else if name == STATE.as_bytes() {
            entry.read_to_end(&mut state)?;
        }
    }
    // gzip verifies its checksum at the end.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;

    match meta["Version"].as_u64().filter(|_| !state.is_empty()) {
        Some(VERSION) => Ok(state),
        Some(_) => Err(ArchiveError::FromConsul),
        None => Err(ArchiveError::Incomplete),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_archive_of_our_own_is_unpacked() {
        let good = pack(b"state", 7).unwrap();
        assert_eq!(unpack(good.clone()).unwrap(), b"state");
        assert!((0..good.len()).all(|len| read_state(&good[..len], 1000).is_err()));

        for (file, message) in [
            (pack(&[0; 1001], 7), "more than 1000 bytes"),
            (pack_with(br#"{"Version":1}"#, b"state"), "seawall registry import"),
            (pack_with(b"{", b"state"), "damaged"),
            (pack(b"", 7), "does not have"),
        ] {
            let error = read_state(&file.unwrap(), 1000).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
