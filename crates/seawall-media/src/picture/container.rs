//! Walks the chunks of picture files, to read their size and to drop their metadata. A function returns `None` for a
//! damaged file.

use super::{Format, exif};

/// Pixels, transparency, colour and animation. A list of what to drop would miss what programs add.
const PNG_KEPT: [&[u8]; 15] = [
    b"IHDR", b"PLTE", b"IDAT", b"IEND", b"tRNS", b"gAMA", b"cHRM", b"sRGB", b"iCCP", b"cICP", b"sBIT",
    b"pHYs", b"acTL", b"fcTL", b"fdAT",
];
const WEBP_KEPT: [&[u8]; 7] = [b"VP8X", b"VP8 ", b"VP8L", b"ALPH", b"ANIM", b"ANMF", b"ICCP"];
// In the first byte of the chunk VP8X.
const WEBP_EXIF_FLAG: u8 = 0b1000;
const WEBP_XMP_FLAG: u8 = 0b0100;

/// The same compressed pixels, and of the metadata only the colour profile and the orientation.
pub(super) fn without_metadata(bytes: &[u8], format: Format) -> Option<Vec<u8>> {
    match format {
        Format::Jpeg => Some(jpeg_without_metadata(bytes)),
        Format::Png => png_without_metadata(bytes),
        Format::WebP => webp_without_metadata(bytes),
        Format::Gif => {
            let mut kept = Vec::with_capacity(bytes.len());
            gif(bytes, &mut |block| kept.extend_from_slice(block))?;
            Some(kept)
        }
    }
}

fn png_without_metadata(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut kept = Vec::with_capacity(bytes.len());
    let (signature, mut rest) = bytes.split_at_checked(8)?;
    kept.extend_from_slice(signature);

    loop {
        let chunk;
        (chunk, rest) = rest.split_at_checked((big_endian(rest, 0)? as usize).checked_add(12)?)?;
        let name = &chunk[4..8];
        if PNG_KEPT.contains(&name) {
            kept.extend_from_slice(chunk);
        } else if name == b"eXIf" {
            kept.extend(exif::reduce_png_chunk(chunk));
        }
        if name == b"IEND" {
            return Some(kept);
        }
    }
}

fn webp_without_metadata(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut kept = Vec::with_capacity(bytes.len());
    let mut orientation = Vec::new();
    kept.extend_from_slice(bytes.get(..12)?);
    riff_chunks(webp_chunks(bytes)?, &mut |name, chunk| {
        if WEBP_KEPT.contains(&name) {
            kept.extend_from_slice(chunk);
        } else if name == b"EXIF" {
            orientation = exif::reduce_webp_chunk(chunk);
        }
        Some(())
    })?;

    if kept.get(12..16)? == b"VP8X" {
        let dropped = if orientation.is_empty() { WEBP_XMP_FLAG | WEBP_EXIF_FLAG } else { WEBP_XMP_FLAG };
        *kept.get_mut(20)? &= !dropped;
        kept.extend(orientation);
    }
    let length = u32::try_from(kept.len() - 8).ok()?;
    kept[4..8].copy_from_slice(&length.to_le_bytes());
    Some(kept)
}

fn jpeg_without_metadata(bytes: &[u8]) -> Vec<u8> {
    const END: [u8; 2] = [0xFF, 0xD9];
    // Not a stuffed byte, a restart, the start of the file or padding.
    let is_marker = |pair: &[u8]| pair[0] == 0xFF && !matches!(pair[1], 0 | 1 | 0xD0..=0xD8 | 0xFF);
    let (mut kept, mut rest) = (Vec::with_capacity(bytes.len()), bytes);
    loop {
        let (scan, segment);
        (scan, rest) = rest.split_at(rest.windows(2).position(is_marker).unwrap_or(rest.len()));
        kept.extend_from_slice(scan);
        // Phones put further pictures and videos after the end, each with metadata of its own.
        let Some(&[_, marker, high, low]) = rest.first_chunk().filter(|_| !rest.starts_with(&END)) else {
            kept.extend(END);
            return kept;
        };
        (segment, rest) = rest.split_at((2 + usize::from(u16::from_be_bytes([high, low]))).min(rest.len()));
        let is = |name: &[u8]| segment.get(4..).is_some_and(|body| body.starts_with(name));
        match marker {
            0xE1 if is(b"Exif") => kept.extend(exif::reduce_jpeg_segment(segment)),
            // Applications' segments and comments. Adobe's says how the colours are coded.
            0xE0..=0xEF | 0xFE
                if !(is(b"JFIF") || is(b"ICC_PROFILE") || (marker == 0xEE && is(b"Adobe"))) => {}
            _ => kept.extend_from_slice(segment),
        }
    }
}

pub(super) fn png_size(bytes: &[u8]) -> Option<(u32, u32)> {
    (bytes.get(12..16)? == b"IHDR").then_some((big_endian(bytes, 16)?, big_endian(bytes, 20)?))
}

/// Passes every block but the metadata to `keep`, and returns the size that holds the screen and all frames.
pub(super) fn gif(bytes: &[u8], keep: &mut dyn FnMut(&[u8])) -> Option<(u32, u32)> {
    let palette_bytes = |flags: u8| if flags & 0x80 == 0 { 0 } else { 3_usize << ((flags & 7) + 1) };
    let mut size = (little_endian(bytes, 6, 2)?, little_endian(bytes, 8, 2)?);
    let (screen, mut rest) = bytes.split_at_checked(13 + palette_bytes(*bytes.get(10)?))?;
    keep(screen);
    // Browsers accept a file without its trailer.
    while let Some(kind @ (b',' | b'!')) = rest.first().copied() {
        let is_frame = kind == b',';
        let mut end = if is_frame { 11 + palette_bytes(*rest.get(9)?) } else { 2 };
        while *rest.get(end)? != 0 {
            end += 1 + usize::from(rest[end]);
        }
        let block;
        (block, rest) = rest.split_at(end + 1);
        if is_frame {
            size = (size.0.max(little_endian(block, 5, 2)?), size.1.max(little_endian(block, 7, 2)?));
        }
        // A frame's delay, and the number of loops.
        if is_frame || block[1] == 0xF9 || block.starts_with(b"!\xFF\x0BNETSCAPE2.0") {
            keep(block);
        }
    }
    keep(b";");
    Some(size)
}

/// The size that holds the canvas and all frames. The decoder allocates a frame before it compares the two.
pub(super) fn webp_size(bytes: &[u8]) -> Option<(u32, u32)> {
    let mut size = (0, 0);
    let mut measure = |name: &[u8], chunk: &[u8]| {
        let number = |at: usize, length| little_endian(chunk, 8 + at, length);
        let (width, height) = match name {
            b"VP8X" => (number(4, 3)? + 1, number(7, 3)? + 1),
            b"VP8 " => (number(6, 2)? & 0x3FFF, number(8, 2)? & 0x3FFF),
            b"VP8L" => ((number(1, 4)? & 0x3FFF) + 1, (number(1, 4)? >> 14 & 0x3FFF) + 1),
            _ => (0, 0),
        };
        size = (width.max(size.0), height.max(size.1));
        Some(())
    };
    riff_chunks(webp_chunks(bytes)?, &mut |name, chunk| {
        if name != b"ANMF" {
            return measure(name, chunk);
        }
        // The decoder takes whatever follows a frame's alpha for a lossy frame.
        let mut follows_alpha = false;
        riff_chunks(chunk.get(24..)?, &mut |name, chunk| {
            let is_lossy = std::mem::replace(&mut follows_alpha, name == b"ALPH");
            measure(if is_lossy { b"VP8 " } else { name }, chunk)
        })
    })?;
    Some(size)
}

/// The chunks of a WebP file, without what follows them.
pub(super) fn webp_chunks(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(12..(little_endian(bytes, 4, 4)? as usize).checked_add(8)?)
}

/// Gets a chunk's name and the whole chunk.
type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Option<()>;

fn riff_chunks(mut rest: &[u8], visit: Visit<'_>) -> Option<()> {
    while !rest.is_empty() {
        let length = little_endian(rest, 4, 4)? as usize;
        let chunk;
        (chunk, rest) = rest.split_at_checked(length.checked_add(8 + length % 2)?)?;
        visit(&chunk[..4], chunk)?;
    }
    Some(())
}

fn big_endian(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn little_endian(bytes: &[u8], at: usize, length: usize) -> Option<u32> {
    Some(bytes.get(at..at + length)?.iter().rev().fold(0, |sum, byte| sum << 8 | u32::from(*byte)))
}
