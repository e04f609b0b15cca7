//! Draws QR codes as SVG and PNG: black on opaque white, which every reader accepts, also on a dark page.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::ops::RangeInclusive;

use flate2::Compression;
use flate2::write::ZlibEncoder;
use qrcode::types::QrError;
use qrcode::{Color, EcLevel};

/// Widths in pixels. The smallest fits the longest short URL; the largest prints 35 cm wide at 300 dpi.
pub(crate) const SIZES: RangeInclusive<usize> = 128..=4096;
/// The white margin that ISO/IEC 18004 requires, in modules.
const QUIET_ZONE: usize = 4;

pub(crate) struct QrCode {
    /// Modules per side, without the quiet zone.
    width: usize,
    modules: Vec<Color>,
}

impl QrCode {
    /// Level M survives damage to 15 % of the code.
    pub(crate) fn new(text: &str) -> Result<QrCode, QrError> {
        let code = qrcode::QrCode::with_error_correction_level(text, EcLevel::M)?;
        Ok(QrCode { width: code.width(), modules: code.into_colors() })
    }

    pub(crate) fn svg(&self, size: usize) -> String {
        let mut path = String::new();
        for (y, row) in (QUIET_ZONE..).zip(self.modules.chunks(self.width)) {
            let mut x = QUIET_ZONE;
            for run in row.chunk_by(|a, b| a == b) {
                if run[0] == Color::Dark {
                    let _ = write!(path, "M{x} {y}h{0}v1h-{0}z", run.len());
                }
                x += run.len();
            }
        }
        let side = self.width + 2 * QUIET_ZONE;
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{size}\" height=\"{size}\" \
             viewBox=\"0 0 {side} {side}\" shape-rendering=\"crispEdges\">\
             <rect width=\"{side}\" height=\"{side}\" fill=\"#fff\"/><path d=\"{path}\" fill=\"#000\"/></svg>\n"
        )
    }

    /// A 1-bit greyscale image. Every module has the same whole number of pixels, and the rest widens the margin.
    pub(crate) fn png(&self, size: usize) -> io::Result<Vec<u8>> {
        let scale = size / (self.width + 2 * QUIET_ZONE);
        if scale == 0 {
            return Err(io::Error::other("the image is smaller than the QR code"));
        }
        let margin = (size - scale * self.width) / 2;
        // A line is its filter type, 0 for none, and then a bit per pixel, 1 for white.
        let mut white = vec![0xff; 1 + size.div_ceil(8)];
        white[0] = 0;
        let mut pixels = ZlibEncoder::new(Vec::new(), Compression::default());
        pixels.write_all(&white.repeat(margin))?;
        for row in self.modules.chunks(self.width) {
            let mut line = white.clone();
            for x in
                (margin..margin + scale * self.width).filter(|x| row[(x - margin) / scale] == Color::Dark)
            {
                line[1 + x / 8] &= !(0x80 >> (x % 8));
            }
            pixels.write_all(&line.repeat(scale))?;
        }
        pixels.write_all(&white.repeat(size - margin - scale * self.width))?;

        let side = (size as u32).to_be_bytes();
        // Width, height, bit depth, colour type, compression, filtering and interlacing.
        let header = [&side[..], &side, &[1, 0, 0, 0, 0]].concat();
        let mut png = b"\x89PNG\r\n\x1a\n".to_vec();
        for (kind, data) in [(b"IHDR", header), (b"IDAT", pixels.finish()?), (b"IEND", Vec::new())] {
            let chunk = [&kind[..], &data].concat();
            png.extend((data.len() as u32).to_be_bytes());
            png.extend(&chunk);
            png.extend(crc32fast::hash(&chunk).to_be_bytes());
        }
        Ok(png)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn png_keeps_the_quiet_zone_with_the_longest_url() {
        let code = QrCode::new(&format!("https://{}:65535/{}", "a".repeat(253), "b".repeat(64))).unwrap();
        let side = code.width + 2 * QUIET_ZONE;
        for size in [*SIZES.start(), 2 * side, 3 * side - 1] {
            let mut bytes = Vec::new();
            // The pixels follow the signature, the header chunk, and their own chunk's length and type.
            flate2::read::ZlibDecoder::new(&code.png(size).unwrap()[41..]).read_to_end(&mut bytes).unwrap();
            let lines: Vec<_> = bytes.chunks(1 + size.div_ceil(8)).collect();
            assert_eq!(lines.len(), size);
            let black = (0..size * size)
                .map(|i| (i % size, i / size))
                .filter(|(x, y)| lines[*y][1 + x / 8] & (0x80 >> (x % 8)) == 0);
            let margin = black.flat_map(|(x, y)| [x, y, size - 1 - x, size - 1 - y]).min().unwrap();
            assert!(margin >= QUIET_ZONE * (size / side), "{size}: {margin}");
        }
    }
}
