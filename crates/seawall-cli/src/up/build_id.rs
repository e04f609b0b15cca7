//! Identifies the running binary without reading all of it.

use std::fs::File;
use std::io::{self, Read};

use seawall_policy::placement::hash;

/// Linkers put the build ID into the first page, so that core dumps include it.
const PAGE_BYTES: usize = 4096;
/// `NT_GNU_BUILD_ID`.
const NOTE_TYPE: u32 = 3;
/// The shortest that linkers write.
const ID_BYTES: usize = 8;

/// The start of the build ID that `file` prints.
pub(super) fn read() -> io::Result<String> {
    let mut page = [0; PAGE_BYTES];
    // Unlike its path, this is the running binary also after an upgrade has replaced the file.
    File::open("/proc/self/exe")?.read_exact(&mut page)?;
    Ok(of(&page))
}

/// Without a build ID, a digest of the headers, which hold the size of each segment.
fn of(page: &[u8]) -> String {
    let header = [NOTE_TYPE.to_ne_bytes(), *b"GNU\0"].concat();
    match page.windows(header.len() + ID_BYTES).find_map(|note| note.strip_prefix(header.as_slice())) {
        Some(id) => id.iter().map(|byte| format!("{byte:02x}")).collect(),
        None => format!("{:016x}", hash::of(page)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binaries_differ_by_their_build_id_or_else_by_their_headers() {
        let page = [b"headers".as_slice(), &NOTE_TYPE.to_ne_bytes(), b"GNU\0", &[0xab; 20]].concat();
        assert_eq!(of(&page), "abababababababab");
        assert_ne!(of(b"headers"), of(b"other headers"));
        assert_ne!(read().unwrap(), of(&std::fs::read("/bin/sh").unwrap()[..PAGE_BYTES]));
    }
}
