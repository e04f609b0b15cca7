//! Checks pictures and makes their thumbnails, without I/O.
//!
//! [`Header::read`] refuses a decompression bomb from its first bytes, before any pixel is decoded. Only the first frame
//! of an animation is ever decoded.

mod container;
mod decode;
pub(crate) mod default_avatar;
mod exif;
mod pixels;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use crate::{Error, Purpose};

/// Bounds the buffers that hold a row.
const SIDE_MAX: u32 = 32_768;
const THUMBNAIL_SIDE: u32 = 800;
/// A photo in the feed is reduced to this.
const PHOTO_SIDE: u32 = 2560;
/// A long picture, such as a scrolled screenshot, keeps a shorter side of this, as far as the next limit allows.
const PHOTO_SHORTER_SIDE: u32 = 1080;
const LONG_PHOTO_SIDE: u32 = 16_384;
const AVATAR_SIDE: u32 = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Jpeg,
    Png,
    Gif,
    WebP,
}

impl Format {
    fn of(bytes: &[u8]) -> Option<Format> {
        match bytes {
            [0xFF, 0xD8, 0xFF, ..] => Some(Format::Jpeg),
            [0x89, b'P', b'N', b'G', ..] => Some(Format::Png),
            [b'G', b'I', b'F', b'8', ..] => Some(Format::Gif),
            [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P', ..] => Some(Format::WebP),
            _ => None,
        }
    }

    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Format::Jpeg => "image/jpeg",
            Format::Png => "image/png",
            Format::Gif => "image/gif",
            Format::WebP => "image/webp",
        }
    }

    pub(crate) fn extension(self) -> &'static str {
        if self == Format::Jpeg { "jpg" } else { &self.content_type()["image/".len()..] }
    }
}

/// A picture's format and its size as stored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Header {
    format: Format,
    width: u32,
    height: u32,
}

impl Header {
    pub(crate) fn read(bytes: &[u8], pixels_max: u64) -> Result<Header, Error> {
        let format = Format::of(bytes).ok_or(Error::NotAPicture)?;
        let size = match format {
            Format::Jpeg => decode::jpeg_size(bytes),
            Format::Png => container::png_size(bytes),
            Format::Gif => container::gif(bytes, &mut |_| {}),
            Format::WebP => container::webp_size(bytes),
        };
        let (width, height) = size.filter(|size| size.0 > 0 && size.1 > 0).ok_or(Error::NotAPicture)?;
        let header = Header { format, width, height };
        // Its decoder needs up to three times as much memory for a pixel.
        let max = if format == Format::WebP { pixels_max / 3 } else { pixels_max };
        if header.pixels() > max || width.max(height) > SIDE_MAX {
            Err(Error::TooManyPixels(max))
        } else {
            Ok(header)
        }
    }

    /// The limit of its longer side in the feed.
    fn photo_side(self) -> u32 {
        let side = self.width.max(self.height) * PHOTO_SHORTER_SIDE / self.width.min(self.height);
        side.clamp(PHOTO_SIDE, LONG_PHOTO_SIDE)
    }

    pub(crate) fn pixels(self) -> u64 {
        u64::from(self.width) * u64::from(self.height)
    }
}

/// What is stored of a picture.
pub(crate) struct Prepared {
    pub(crate) content: (Format, Bytes),
    pub(crate) thumbnail: Option<(Format, Bytes)>,
    /// Of the content, upright.
    pub(crate) dimensions: (u32, u32),
}

/// Decodes no pixel, so it works at any size. `None` for a damaged file.
pub(crate) fn without_metadata(bytes: &[u8]) -> Option<Bytes> {
    container::without_metadata(bytes, Format::of(bytes)?).map(Bytes::from)
}

pub(crate) fn prepare(bytes: Bytes, header: Header, purpose: Purpose) -> Result<Prepared, Error> {
    try_prepare(bytes, header, purpose).ok_or(Error::NotAPicture)
}

fn try_prepare(bytes: Bytes, header: Header, purpose: Purpose) -> Option<Prepared> {
    let Header { format, width, height } = header;
    let needed_side = if purpose == Purpose::Picture { header.photo_side() } else { THUMBNAIL_SIDE };
    let decoded = decode::first_frame(&bytes, header, needed_side)?;
    if matches!(purpose, Purpose::Avatar | Purpose::ProfilePicture) {
        let square = decoded.square(AVATAR_SIDE);
        return Some(Prepared { dimensions: square.size(), content: square.encode(false)?, thumbnail: None });
    }
    // A thumbnail would not move.
    let has_thumbnail = width.max(height) > THUMBNAIL_SIDE && !decoded.is_animated;
    let thumbnail = if has_thumbnail { Some(decoded.fit(THUMBNAIL_SIDE).encode(true)?) } else { None };
    // Encoding again drops whatever a camera puts in or after a JPEG. The other formats lose their metadata and no quality,
    // unless it says how to turn them.
    let is_turned = decoded.orientation != 1 && !decoded.is_animated;
    if purpose == Purpose::Picture && (format == Format::Jpeg || is_turned) {
        let photo = decoded.fit(header.photo_side());
        return Some(Prepared {
            dimensions: photo.size(),
            content: photo.encode(format != Format::Png)?,
            thumbnail,
        });
    }
    let content = without_metadata(&bytes)?;
    let dimensions = if is_turned && decoded.orientation >= 5 { (height, width) } else { (width, height) };
    Some(Prepared { content: (format, content), thumbnail, dimensions })
}
