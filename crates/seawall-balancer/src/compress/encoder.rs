//! The compressors. Each worker reuses its own, because creating one costs more than compressing a small response.

use std::cell::{Cell, RefCell};
use std::io;

use flate2::{Compression, FlushCompress, Status};
use seawall_proxy::encoding::{Encoder, Flush};
use zstd::stream::raw::{self, CParameter, InBuffer, Operation, OutBuffer};

use crate::config::Encoding;

/// Responses that a worker compresses at once. A slow client holds a compressor's memory for as long as it reads.
const ACTIVE_MAX: usize = 256;
const IDLE_MAX: usize = 16;
const GZIP_WINDOW_LOG: u8 = 15;
/// 256 KiB at every level, which also bounds the size of zstd's tables.
const ZSTD_WINDOW_LOG: u32 = 18;
/// The least free space in the output before each step.
const STEP_BYTES: usize = 4096;

/// An encoding and its level.
type Settings = (Encoding, u8);

thread_local! {
    static ACTIVE: Cell<usize> = const { Cell::new(0) };
    static IDLE: RefCell<Vec<(Settings, Codec)>> = const { RefCell::new(Vec::new()) };
}

enum Codec {
    Gzip(Box<flate2::Compress>),
    Zstd(raw::Encoder<'static>),
}

impl Codec {
    fn new((encoding, level): Settings) -> io::Result<Codec> {
        match encoding {
            Encoding::Gzip => {
                let level = Compression::new(level.into());
                Ok(Codec::Gzip(Box::new(flate2::Compress::new_gzip(level, GZIP_WINDOW_LOG))))
            }
            Encoding::Zstd => {
                let mut zstd = raw::Encoder::new(level.into())?;
                zstd.set_parameter(CParameter::WindowLog(ZSTD_WINDOW_LOG))?;
                Ok(Codec::Zstd(zstd))
            }
            Encoding::Br => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn begin(&mut self, length: Option<u64>) -> io::Result<()> {
        match self {
            Codec::Gzip(gzip) => gzip.reset(),
            Codec::Zstd(zstd) => {
                zstd.reinit()?;
                zstd.set_pledged_src_size(length)?;
            }
        }
        Ok(())
    }
}

struct Compressor {
    settings: Settings,
    /// `None` once the body has ended.
    codec: Option<Codec>,
}

/// A compressor for a body of `length` bytes; `None` if this worker has too many in use.
pub(super) fn acquire(settings: Settings, length: Option<u64>) -> Option<Box<dyn Encoder>> {
    if ACTIVE.get() >= ACTIVE_MAX {
        return None;
    }

    let mut codec = take_idle(settings).or_else(|| Codec::new(settings).ok())?;
    codec.begin(length).ok()?;
    ACTIVE.set(ACTIVE.get() + 1);
    Some(Box::new(Compressor { settings, codec: Some(codec) }))
}

fn take_idle(settings: Settings) -> Option<Codec> {
    IDLE.with_borrow_mut(|idle| {
        let index = idle.iter().rposition(|(own, _)| *own == settings)?;
        Some(idle.remove(index).1)
    })
}

fn keep_idle(settings: Settings, codec: Codec) {
    IDLE.with_borrow_mut(|idle| {
        if idle.len() == IDLE_MAX {
            idle.remove(0);
        }
        idle.push((settings, codec));
    });
}

impl Encoder for Compressor {
    fn encode(&mut self, input: &[u8], flush: Flush, output: &mut Vec<u8>) -> io::Result<()> {
        match &mut self.codec {
            Some(Codec::Gzip(gzip)) => encode_gzip(gzip, input, flush, output)?,
            Some(Codec::Zstd(zstd)) => encode_zstd(zstd, input, flush, output)?,
            None => return Err(io::Error::other("the compressed body has already ended")),
        }

        if let Some(codec) = self.codec.take_if(|_| matches!(flush, Flush::Finish)) {
            keep_idle(self.settings, codec);
        }
        Ok(())
    }
}

impl Drop for Compressor {
    fn drop(&mut self) {
        ACTIVE.set(ACTIVE.get() - 1);
    }
}

fn encode_gzip(
    gzip: &mut flate2::Compress,
    mut input: &[u8],
    flush: Flush,
    output: &mut Vec<u8>,
) -> io::Result<()> {
    let mode = match flush {
        Flush::None => FlushCompress::None,
        Flush::Sync => FlushCompress::Sync,
        Flush::Finish => FlushCompress::Finish,
    };
    loop {
        output.reserve(STEP_BYTES + input.len() / 2);
        let before = gzip.total_in();
        let status = gzip.compress_vec(input, output, mode).map_err(io::Error::other)?;
        input = &input[(gzip.total_in() - before) as usize..];

        let is_drained = input.is_empty() && output.len() < output.capacity();
        if status == Status::StreamEnd || (is_drained && mode != FlushCompress::Finish) {
            return Ok(());
        }
    }
}

fn encode_zstd(
    zstd: &mut raw::Encoder<'static>,
    input: &[u8],
    flush: Flush,
    output: &mut Vec<u8>,
) -> io::Result<()> {
    let mut source = InBuffer::around(input);
    while source.pos() < input.len() {
        zstd.run(&mut source, &mut free_space(output))?;
    }

    loop {
        let remaining = match flush {
            Flush::None => 0,
            Flush::Sync => zstd.flush(&mut free_space(output))?,
            Flush::Finish => zstd.finish(&mut free_space(output), false)?,
        };
        if remaining == 0 {
            return Ok(());
        }
    }
}

fn free_space(output: &mut Vec<u8>) -> OutBuffer<'_, Vec<u8>> {
    output.reserve(STEP_BYTES);
    let end = output.len();
    OutBuffer::around_pos(output, end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressors_in_use_are_bounded() {
        let next = || acquire((Encoding::Zstd, 1), None);
        let mut held: Vec<_> = std::iter::from_fn(next).take(ACTIVE_MAX + 1).collect();
        assert_eq!(held.len(), ACTIVE_MAX);

        held.pop();
        assert!(next().is_some());
    }
}
