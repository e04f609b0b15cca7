use super::*;

const PIXELS_MAX: u64 = 52_000_000;
const SECRET: &[u8] = b"GPS 48.8584 N";

fn prepared(bytes: &[u8], purpose: Purpose) -> Result<Prepared, Error> {
    prepare(Bytes::copy_from_slice(bytes), Header::read(bytes, PIXELS_MAX)?, purpose)
}

fn decoded(bytes: &[u8]) -> pixels::Decoded {
    decode::first_frame(bytes, Header::read(bytes, PIXELS_MAX).unwrap(), u32::MAX).unwrap()
}

fn has_secret(bytes: &[u8]) -> bool {
    bytes.windows(SECRET.len()).any(|window| window == SECRET)
}

fn exif(orientation: u8) -> Vec<u8> {
    [b"MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0", &[orientation][..], &[0; 6], SECRET].concat()
}

/// Black, with a white quarter at the top left.
fn rgb(width: usize, height: usize) -> Vec<u8> {
    let is_white = |index: usize| index % width < width / 2 && index / width < height / 2;
    (0..width * height).flat_map(|index| [if is_white(index) { 255 } else { 0 }; 3]).collect()
}

fn jpeg(width: u16, height: u16, orientation: u8) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut encoder = jpeg_encoder::Encoder::new(&mut bytes, 90);
    encoder.add_exif_metadata(&exif(orientation)).unwrap();
    encoder.encode(&rgb(width.into(), height.into()), width, height, jpeg_encoder::ColorType::Rgb).unwrap();
    [&bytes, SECRET].concat()
}

fn png(width: u32, height: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut encoder = png::Encoder::new(&mut bytes, width, height);
    encoder.set_color(png::ColorType::Rgb);
    encoder.add_text_chunk("Comment".to_owned(), String::from_utf8_lossy(SECRET).into()).unwrap();
    encoder.write_header().unwrap().write_image_data(&rgb(width as usize, height as usize)).unwrap();
    bytes
}

fn png_with_exif(orientation: u8) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut encoder = png::Encoder::new(&mut bytes, 32, 16);
    encoder.set_color(png::ColorType::Rgb);
    let mut writer = encoder.write_header().unwrap();
    writer.write_chunk(png::chunk::ChunkType(*b"eXIf"), &exif(orientation)).unwrap();
    writer.write_image_data(&rgb(32, 16)).unwrap();
    writer.finish().unwrap();
    bytes
}

fn animated_gif(width: u16) -> Vec<u8> {
    let mut encoder = gif::Encoder::new(Vec::new(), width, 2, &[0, 0, 0, 255, 255, 255]).unwrap();
    encoder.set_repeat(gif::Repeat::Infinite).unwrap();
    encoder.write_raw_extension(gif::AnyExtension(0xFE), &[SECRET]).unwrap();
    for index in [0, 1] {
        encoder
            .write_frame(&gif::Frame::from_indexed_pixels(
                width,
                2,
                vec![index; usize::from(width) * 2],
                None,
            ))
            .unwrap();
    }
    encoder.into_inner().unwrap()
}

fn webp(orientation: u8) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut encoder = image_webp::WebPEncoder::new(&mut bytes);
    encoder.set_exif_metadata(exif(orientation));
    encoder.encode(&rgb(32, 16), 32, 16, image_webp::ColorType::Rgb8).unwrap();
    bytes
}

/// The corner that is white: 0 and 1 at the top, 2 and 3 at the bottom.
fn white_corner(bytes: &[u8]) -> Option<usize> {
    let pixels::Decoded { width, height, data, .. } = decoded(bytes);
    let channels = data.len() / (width * height);
    [0, width - 1, width * (height - 1), width * height - 1]
        .iter()
        .position(|index| data[index * channels] > 200)
}

#[test]
fn photos_are_turned_upright_and_lose_their_metadata() {
    // Where TIFF's definition of each orientation puts the first pixel.
    for (orientation, corner) in (1..=8).zip([0, 1, 3, 2, 0, 1, 3, 2]) {
        let expected = if orientation >= 5 { (16, 32) } else { (32, 16) };
        for original in [jpeg(32, 16, orientation), webp(orientation), png_with_exif(orientation)] {
            let picture = prepared(&original, Purpose::Picture).unwrap();
            assert!(has_secret(&original) && !has_secret(&picture.content.1));
            assert_eq!(
                (picture.dimensions, white_corner(&picture.content.1)),
                (expected, Some(corner)),
                "{orientation}"
            );
            let attachment = prepared(&original, Purpose::Attachment).unwrap();
            let stored = attachment.content.1;
            let before = decoded(&original);
            assert_eq!((attachment.dimensions, has_secret(&stored)), (expected, false));
            assert_eq!((decoded(&stored).data, decoded(&stored).orientation), (before.data, orientation));
        }
    }
}

#[test]
fn other_formats_lose_their_metadata_and_nothing_else() {
    for original in [png(30, 20), animated_gif(900), webp(1)] {
        let picture = prepared(&[&original, SECRET].concat(), Purpose::Picture).unwrap();
        assert!(has_secret(&original) && !has_secret(&picture.content.1) && picture.thumbnail.is_none());
        let (before, after) = (decoded(&original), decoded(&picture.content.1));
        assert_eq!((before.data, before.is_animated), (after.data, after.is_animated));
    }
    assert!(decoded(&animated_gif(2)).is_animated);
}

#[test]
fn large_pictures_get_an_upright_thumbnail_and_avatars_are_square() {
    for (original, size, corner) in [(jpeg(1700, 34, 6), (16, 800), 1), (png(1000, 10), (800, 8), 0)] {
        let (format, thumbnail) = prepared(&original, Purpose::Attachment).unwrap().thumbnail.unwrap();
        let header = Header::read(&thumbnail, PIXELS_MAX).unwrap();
        assert_eq!((format, (header.width, header.height)), (Format::Jpeg, size));
        assert_eq!(white_corner(&thumbnail), Some(corner));
    }
    let avatar = prepared(&png(301, 270), Purpose::Avatar).unwrap();
    assert_eq!((avatar.content.0, avatar.dimensions), (Format::Png, (256, 256)));
}

#[test]
fn bombs_are_refused_by_their_header() {
    let patched = |mut bytes: Vec<u8>, after: &[u8], offset: usize, patch: &[u8]| {
        let at = bytes.windows(after.len()).position(|window| window == after).unwrap() + offset;
        bytes[at..at + patch.len()].copy_from_slice(patch);
        bytes
    };
    for bomb in [
        patched(png(2, 2), b"IHDR", 4, &[0, 0, 0x40, 0, 0, 0, 0x40, 0]),
        patched(png(2, 2), b"IHDR", 4, &[0, 0xFF, 0, 0]),
        patched(jpeg(8, 8, 1), &[0xFF, 0xC0], 5, &[0x40, 0, 0x40, 0]),
        // Frames that are larger than their canvas.
        patched(animated_gif(2), b",\0\0\0\0", 5, &[0, 0x40, 0, 0x40]),
        patched(webp(1), b"VP8L", 9, &[0xFF, 0xFF, 0xFF, 0x0F]),
    ] {
        assert!(matches!(Header::read(&bomb, PIXELS_MAX), Err(Error::TooManyPixels(_))), "{:?}", &bomb[..4]);
    }
}

#[test]
fn a_truncated_file_is_refused_or_still_a_picture() {
    for whole in [jpeg(8, 8, 6), png(4, 4), animated_gif(4), webp(1)] {
        let results = (0..whole.len()).map(|length| prepared(&whole[..length], Purpose::Picture));
        let (accepted, refused): (Vec<_>, Vec<_>) = results.partition(Result::is_ok);
        assert!(refused.len() > accepted.len());
        assert!(accepted.into_iter().flatten().all(|picture| decoded(&picture.content.1).width > 0));
    }
}

#[test]
fn long_photo_stays_readable() {
    assert_eq!(prepared(&jpeg(16, 12_000, 1), Purpose::Picture).unwrap().dimensions, (16, 12_000));

    for (width, height, side) in [(4000, 3000, 2560), (2160, 12_000, 6000), (32_000, 1000, 16_384)] {
        assert_eq!(Header { format: Format::Jpeg, width, height }.photo_side(), side);
    }
}
