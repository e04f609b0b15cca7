//! The checksum and the optional encryption around an object's zstd frames.
//!
//! zstd's own checksum covers one frame's contents, so it misses a changed frame header and a lost frame.

use std::io::{self, BufReader, Cursor, Read, Write};

use age::stream::StreamWriter;
use ring::digest::{Context, SHA256};

use crate::Error;
use crate::keys::{self, Keys};

/// The magic number of a skippable frame, and the length of its contents.
const TRAILER_HEAD: [u8; 8] = [0x50, 0x2A, 0x4D, 0x18, 32, 0, 0, 0];
const TRAILER_LEN: usize = 40;

/// Takes zstd frames and writes the object.
pub(crate) struct Sealer<W: Write> {
    /// Encrypted, or else plain.
    output: Result<StreamWriter<W>, W>,
    hash: Context,
}

impl<W: Write> Sealer<W> {
    pub(crate) fn new(keys: &Keys, output: W) -> io::Result<Sealer<W>> {
        Ok(Sealer { output: keys.encrypt(output)?, hash: Context::new(&SHA256) })
    }

    pub(crate) fn finish(mut self) -> io::Result<W> {
        let trailer = [&TRAILER_HEAD, self.hash.clone().finish().as_ref()].concat();
        self.write_all(&trailer)?;
        self.output.map_or_else(Ok, StreamWriter::finish)
    }
}

impl<W: Write> Write for Sealer<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        match &mut self.output {
            Ok(encrypted) => encrypted.write_all(data)?,
            Err(plain) => plain.write_all(data)?,
        }
        self.hash.update(data);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the records of the object `key`. Damage may be reported only by the last read.
pub(crate) fn unseal<'a>(
    keys: &Keys,
    key: &str,
    mut object: impl Read + 'a,
) -> Result<Box<dyn Read + 'a>, Error> {
    let damaged = |error| Error::from_io(error, |error| Error::damaged(key, error));
    let mut start = vec![0; keys::MAGIC.len()];
    object.read_exact(&mut start).map_err(damaged)?;
    let is_encrypted = start == keys::MAGIC;
    let object = BufReader::new(Cursor::new(start).chain(object));
    let frames: Box<dyn Read + 'a> =
        if is_encrypted { Box::new(keys.decrypt(key, object)?) } else { Box::new(object) };
    let checked = Checked { frames, hash: Context::new(&SHA256), tail: Vec::new() };
    Ok(Box::new(zstd::Decoder::new(checked).map_err(damaged)?))
}

/// Passes bytes through, and fails at their end unless the trailer matches those before it.
struct Checked<R> {
    frames: R,
    hash: Context,
    /// The last bytes, which are not hashed because they may be the trailer.
    tail: Vec<u8>,
}

impl<R: Read> Read for Checked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.frames.read(buffer)?;
        self.tail.extend_from_slice(&buffer[..len]);
        let settled = self.tail.len().saturating_sub(TRAILER_LEN);
        self.hash.update(&self.tail[..settled]);
        self.tail.drain(..settled);
        if len == 0 && self.tail != [&TRAILER_HEAD, self.hash.clone().finish().as_ref()].concat() {
            return Err(io::Error::other("its checksum does not match"));
        }
        Ok(len)
    }
}
