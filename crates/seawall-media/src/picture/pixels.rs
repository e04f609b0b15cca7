//! Reduces, turns and encodes pixels.

use std::ops::Range;

use bytes::Bytes;

use super::Format;

const JPEG_QUALITY: u8 = 85;

/// A frame as it is stored, which may not be upright.
pub(super) struct Decoded {
    pub(super) width: usize,
    pub(super) height: usize,
    /// 1 to 4 bytes per pixel: grey or RGB, with or without alpha.
    pub(super) data: Vec<u8>,
    pub(super) orientation: u8,
    /// Phones use a wider gamut than sRGB, and their photos look pale without their ICC profile.
    pub(super) profile: Option<Vec<u8>>,
    pub(super) is_animated: bool,
}

/// Upright RGBA.
pub(super) struct Upright<'a> {
    width: usize,
    height: usize,
    pixels: Vec<[u8; 4]>,
    profile: Option<&'a [u8]>,
}

impl Decoded {
    pub(super) fn new(width: usize, height: usize, data: Vec<u8>) -> Option<Decoded> {
        let is_whole = width * height > 0 && (1..=4).any(|channels| data.len() == width * height * channels);
        is_whole.then_some(Decoded { width, height, data, orientation: 1, profile: None, is_animated: false })
    }

    /// The whole frame, with no side longer than `side`.
    pub(super) fn fit(&self, side: u32) -> Upright<'_> {
        let longer = self.width.max(self.height);
        let reduce = |length: usize| ((length * longer.min(side as usize) + longer / 2) / longer).max(1);
        self.resample(0..self.width, 0..self.height, reduce(self.width), reduce(self.height))
    }

    /// The largest square in the middle, with a side of at most `side`.
    pub(super) fn square(&self, side: u32) -> Upright<'_> {
        let shorter = self.width.min(self.height);
        let (middle, side) =
            (|length: usize| (length - shorter) / 2..(length + shorter) / 2, shorter.min(side as usize));
        self.resample(middle(self.width), middle(self.height), side, side)
    }

    /// Averages the area that each new pixel covers. Colours count by their alpha, or transparent ones would show at edges.
    fn resample(
        &self,
        columns: Range<usize>,
        rows: Range<usize>,
        width: usize,
        height: usize,
    ) -> Upright<'_> {
        let channels = self.data.len() / (self.width * self.height);
        let (mut pixels, mut sums) = (vec![[0; 4]; width * height], vec![[0.0_f32; 4]; self.width]);
        for y in 0..height {
            sums.fill([0.0; 4]);
            for (row, weight) in covered(&rows, height, y) {
                let line = &self.data[row * self.width * channels..][..self.width * channels];
                for (sum, pixel) in sums.iter_mut().zip(line.chunks_exact(channels)) {
                    let (red, green, blue) = if channels < 3 {
                        (pixel[0], pixel[0], pixel[0])
                    } else {
                        (pixel[0], pixel[1], pixel[2])
                    };
                    let alpha = weight
                        * f32::from(if matches!(channels, 2 | 4) { pixel[channels - 1] } else { u8::MAX });
                    add(sum, [f32::from(red), f32::from(green), f32::from(blue), 1.0], alpha);
                }
            }
            for x in 0..width {
                let mut sum = [0.0; 4];
                covered(&columns, width, x).for_each(|(column, weight)| add(&mut sum, sums[column], weight));
                let ([red, green, blue, alpha], index) = (sum, self.upright_index(x, y, width, height));
                pixels[index] =
                    [red / alpha, green / alpha, blue / alpha, alpha].map(|value| (value + 0.5) as u8);
            }
        }
        let (width, height) = if self.orientation >= 5 { (height, width) } else { (width, height) };
        Upright { width, height, pixels, profile: self.profile.as_deref() }
    }

    fn upright_index(&self, x: usize, y: usize, width: usize, height: usize) -> usize {
        let x = if matches!(self.orientation, 2 | 3 | 7 | 8) { width - 1 - x } else { x };
        let y = if matches!(self.orientation, 3 | 4 | 6 | 7) { height - 1 - y } else { y };
        if self.orientation >= 5 { x * height + y } else { y * width + x }
    }
}

fn add(sum: &mut [f32; 4], pixel: [f32; 4], weight: f32) {
    *sum = [
        sum[0] + pixel[0] * weight,
        sum[1] + pixel[1] * weight,
        sum[2] + pixel[2] * weight,
        sum[3] + pixel[3] * weight,
    ];
}

/// The positions in `source` that the part `index` of `parts` covers, with weights that add up to 1.
fn covered(source: &Range<usize>, parts: usize, index: usize) -> impl Iterator<Item = (usize, f32)> + use<> {
    // In units of which a position has `parts`.
    let (first, length) = (source.start, source.len());
    let (start, end) = (index * length, (index + 1) * length);
    (start / parts..end.div_ceil(parts)).map(move |at| {
        (first + at, (end.min((at + 1) * parts) - start.max(at * parts)) as f32 / length as f32)
    })
}

impl Upright<'_> {
    pub(super) fn size(&self) -> (u32, u32) {
        (self.width as u32, self.height as u32)
    }

    /// As JPEG if `may_be_lossy` and nothing is transparent, and otherwise as PNG.
    pub(super) fn encode(&self, may_be_lossy: bool) -> Option<(Format, Bytes)> {
        let ((width, height), data, mut bytes) = (self.size(), self.pixels.as_flattened(), Vec::new());
        if may_be_lossy && self.pixels.iter().all(|pixel| pixel[3] == u8::MAX) {
            let mut encoder = jpeg_encoder::Encoder::new(&mut bytes, JPEG_QUALITY);
            if let Some(profile) = self.profile {
                encoder.add_icc_profile(profile).ok()?;
            }
            encoder
                .encode(data, width.try_into().ok()?, height.try_into().ok()?, jpeg_encoder::ColorType::Rgba)
                .ok()?;
            return Some((Format::Jpeg, bytes.into()));
        }
        let mut info = png::Info::with_size(width, height);
        (info.color_type, info.icc_profile) = (png::ColorType::Rgba, self.profile.map(Into::into));
        let mut writer = png::Encoder::with_info(&mut bytes, info).ok()?.write_header().ok()?;
        writer.write_image_data(data).and_then(|()| writer.finish()).ok()?;
        Some((Format::Png, bytes.into()))
    }
}
