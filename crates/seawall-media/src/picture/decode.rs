//! Decodes the first frame of a picture whose [`Header`] is within the limits.

use std::io::Cursor;

use zune_jpeg::zune_core::bytestream::ZCursor;
use zune_jpeg::zune_core::colorspace::ColorSpace;
use zune_jpeg::zune_core::options::DecoderOptions;
use zune_jpeg::{JpegDecoder, JpegScale};

use super::pixels::Decoded;
use super::{Format, Header, container, exif};

/// A colour profile is copied into thumbnails, unless it would outweigh them.
const PROFILE_BYTES_MAX: usize = 16 << 10;
/// For a PNG's compressed metadata and its rows.
const PNG_BUFFER_BYTES_MAX: usize = 16 << 20;

/// A JPEG may be decoded at a reduced size whose longer side is at least `needed_side`.
pub(super) fn first_frame(bytes: &[u8], header: Header, needed_side: u32) -> Option<Decoded> {
    let mut decoded = match header.format {
        Format::Jpeg => jpeg(bytes, header, needed_side),
        Format::Png => png(bytes),
        Format::Gif => gif(bytes),
        Format::WebP => webp(bytes),
    }?;
    // The pixels are encoded as RGB, whatever they were.
    let is_usable =
        |profile: &Vec<u8>| profile.len() <= PROFILE_BYTES_MAX && profile.get(16..20) == Some(b"RGB ");
    decoded.profile = decoded.profile.filter(is_usable);
    Some(decoded)
}

fn jpeg_decoder(bytes: &[u8], scale: Option<JpegScale>) -> Option<JpegDecoder<ZCursor<&[u8]>>> {
    let side = usize::from(u16::MAX);
    let options = DecoderOptions::default().set_max_width(side).set_max_height(side).set_strict_mode(false);
    let options = options.jpeg_set_out_colorspace(ColorSpace::RGB).jpeg_set_scale(scale);
    let mut decoder = JpegDecoder::new_with_options(ZCursor::new(bytes), options);
    decoder.decode_headers().ok().map(|()| decoder)
}

pub(super) fn jpeg_size(bytes: &[u8]) -> Option<(u32, u32)> {
    let (width, height) = jpeg_decoder(bytes, None)?.dimensions()?;
    Some((width.try_into().ok()?, height.try_into().ok()?))
}

fn jpeg(bytes: &[u8], header: Header, needed_side: u32) -> Option<Decoded> {
    let scale = match header.width.max(header.height) / needed_side {
        0..2 => None,
        2..4 => Some(JpegScale::Half),
        4..8 => Some(JpegScale::Quarter),
        8.. => Some(JpegScale::Eighth),
    };
    let mut decoder = jpeg_decoder(bytes, scale)?;
    let (width, height) = decoder.output_dimensions()?;
    let decoded = Decoded::new(width, height, decoder.decode().ok()?)?;
    let orientation = exif::orientation(decoder.exif().map(Vec::as_slice));
    Some(Decoded { orientation, profile: decoder.icc_profile(), ..decoded })
}

fn png(bytes: &[u8]) -> Option<Decoded> {
    let mut decoder =
        png::Decoder::new_with_limits(Cursor::new(bytes), png::Limits { bytes: PNG_BUFFER_BYTES_MAX });
    decoder.set_transformations(png::Transformations::normalize_to_color8());
    decoder.set_ignore_text_chunk(true);
    let mut reader = decoder.read_info().ok()?;
    let mut data = vec![0; reader.output_buffer_size()?];
    let frame = reader.next_frame(&mut data).ok()?;
    data.truncate(frame.buffer_size());
    let info = reader.info();
    Some(Decoded {
        orientation: exif::orientation(info.exif_metadata.as_deref()),
        profile: info.icc_profile.as_deref().map(<[u8]>::to_vec),
        is_animated: info.animation_control.is_some(),
        ..Decoded::new(frame.width as usize, frame.height as usize, data)?
    })
}

fn gif(bytes: &[u8]) -> Option<Decoded> {
    let mut options = gif::DecodeOptions::new();
    options.set_color_output(gif::ColorOutput::RGBA);
    // Without its metadata, so that the decoder sees only the frames that the header measured.
    let frames = container::without_metadata(bytes, Format::Gif)?;
    let mut decoder = options.read_info(&frames[..]).ok()?;
    let frame = decoder.next_frame_info().ok()??;
    let (width, height) = (usize::from(frame.width), usize::from(frame.height));
    let mut data = vec![0; decoder.buffer_size()];
    decoder.read_into_buffer(&mut data).ok()?;
    let is_animated = matches!(decoder.next_frame_info(), Ok(Some(_)));
    Some(Decoded { is_animated, ..Decoded::new(width, height, data)? })
}

fn webp(bytes: &[u8]) -> Option<Decoded> {
    let measured = &bytes[..12 + container::webp_chunks(bytes)?.len()];
    let mut decoder = image_webp::WebPDecoder::new(Cursor::new(measured)).ok()?;
    decoder.set_memory_limit(measured.len());
    let mut data = vec![0; decoder.output_buffer_size()?];
    decoder.read_image(&mut data).ok()?;
    let (width, height) = decoder.dimensions();
    Some(Decoded {
        orientation: exif::orientation(decoder.exif_metadata().ok().flatten().as_deref()),
        profile: decoder.icc_profile().ok().flatten(),
        is_animated: decoder.is_animated(),
        ..Decoded::new(width as usize, height as usize, data)?
    })
}
