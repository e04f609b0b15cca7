//! Reads and writes the orientation in Exif data.

const ORIENTATION: u32 = 0x0112;
const ENTRY_BYTES: usize = 12;

/// 1 (upright) to 8, as TIFF numbers them.
pub(super) fn orientation(exif: Option<&[u8]>) -> u8 {
    let found = exif.and_then(|exif| find(exif.strip_prefix(b"Exif\0\0").unwrap_or(exif)));
    found.and_then(|value| u8::try_from(value).ok()).filter(|value| (1..=8).contains(value)).unwrap_or(1)
}

/// A JPEG segment whose Exif data is one directory with one entry.
pub(super) fn jpeg_segment(orientation: u8) -> Vec<u8> {
    let head = b"\xFF\xE1\0\x22Exif\0\0MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0";
    [&head[..], &[orientation], &[0; 6]].concat()
}

fn find(tiff: &[u8]) -> Option<u32> {
    let number = |at: usize, length: usize| {
        let (bytes, add) =
            (tiff.get(at..)?.get(..length)?.iter(), |sum: u32, byte: &u8| sum << 8 | u32::from(*byte));
        Some(if tiff.starts_with(b"MM") { bytes.fold(0, add) } else { bytes.rev().fold(0, add) })
    };
    let directory = number(4, 4)? as usize;
    let mut entries = (0..number(directory, 2)? as usize).map(|index| directory + 2 + index * ENTRY_BYTES);
    number(entries.find(|entry| number(*entry, 2) == Some(ORIENTATION))? + 8, 2)
}
