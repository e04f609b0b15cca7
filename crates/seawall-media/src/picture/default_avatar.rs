//! Draws the avatars of users who have not chosen one: a white head and shoulders on a colour.

use std::sync::OnceLock;

use bytes::Bytes;

use super::AVATAR_SIDE;
use super::pixels::Decoded;

const COLOURS: [[u8; 3]; 6] =
    [[37, 99, 176], [100, 110, 125], [30, 130, 90], [190, 110, 20], [190, 60, 60], [150, 70, 160]];
/// The centre and radius of each circle, in pixels.
const CIRCLES: [[f64; 3]; 2] = [[128.0, 100.0, 46.0], [128.0, 250.0, 92.0]];

static DRAWN: [OnceLock<Option<Bytes>>; COLOURS.len()] = [const { OnceLock::new() }; COLOURS.len()];

/// A PNG for each `index` from 0 to 5.
#[must_use]
pub fn default_avatar(index: usize) -> Option<Bytes> {
    DRAWN.get(index)?.get_or_init(|| draw(COLOURS[index])).clone()
}

fn draw(colour: [u8; 3]) -> Option<Bytes> {
    let mut data = Vec::new();
    for y in 0..AVATAR_SIDE {
        for x in 0..AVATAR_SIDE {
            let white = coverage(f64::from(x), f64::from(y));
            data.extend(colour.map(|channel| channel + (f64::from(u8::MAX - channel) * white) as u8));
        }
    }

    let side = AVATAR_SIDE as usize;
    let (_, png) = Decoded::new(side, side, data)?.square(AVATAR_SIDE).encode(false)?;
    Some(png)
}

/// How much of a pixel is inside a circle, from 0 to 1.
fn coverage(x: f64, y: f64) -> f64 {
    let depths = CIRCLES.map(|[centre_x, centre_y, radius]| radius - (x - centre_x).hypot(y - centre_y));
    depths.into_iter().fold(0.0, f64::max).min(1.0)
}
