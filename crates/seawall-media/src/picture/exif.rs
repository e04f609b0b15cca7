//! Reads and writes the orientation in Exif data.

const ORIENTATION: u32 = 0x0112;
const ENTRY_BYTES: usize = 12;

/// 1 (upright) to 8, as TIFF numbers them.
pub(super) fn orientation(exif: Option<&[u8]>) -> u8 {
    let found = exif.and_then(|exif| find(exif.strip_prefix(b"Exif\0\0").unwrap_or(exif)));
    found.and_then(|value| u8::try_from(value).ok()).filter(|value| (1..=8).contains(value)).unwrap_or(1)
}

/// Exif data with only the orientation of `exif`: one directory with one entry. `None` if the picture is upright.
fn only_orientation(exif: Option<&[u8]>) -> Option<Vec<u8>> {
    let head = b"MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0";
    let orientation = orientation(exif);
    (orientation != 1).then(|| [&head[..], &[orientation], &[0; 6]].concat())
}

/// What replaces a JPEG's Exif segment.
pub(super) fn reduce_jpeg_segment(segment: &[u8]) -> Vec<u8> {
    let Some(exif) = only_orientation(segment.get(4..)) else { return Vec::new() };
    [b"\xFF\xE1\0\x22Exif\0\0".as_slice(), &exif].concat()
}

/// What replaces a PNG's Exif chunk.
pub(super) fn reduce_png_chunk(chunk: &[u8]) -> Vec<u8> {
    let Some(exif) = only_orientation(chunk.get(8..)) else { return Vec::new() };
    let mut reduced = [b"\0\0\0\x1AeXIf".as_slice(), &exif].concat();
    let checksum = crc32fast::hash(&reduced[4..]);
    reduced.extend(checksum.to_be_bytes());
    reduced
}

/// What replaces a WebP's Exif chunk.
pub(super) fn reduce_webp_chunk(chunk: &[u8]) -> Vec<u8> {
    let Some(exif) = only_orientation(chunk.get(8..)) else { return Vec::new() };
    [b"EXIF\x1A\0\0\0".as_slice(), &exif].concat()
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
