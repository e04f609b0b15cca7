//! Writes a ZIP file into a response, as fast as the client reads it.

use std::io::{self, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use seawall_policy::Wall;
use serde_json::Value;
use tokio::sync::mpsc::Sender;
use zip::write::{SimpleFileOptions, StreamWriter};
use zip::{CompressionMethod, DateTime, ZipWriter};

use super::{ExportError, SILENCE_MAX};

/// Bytes that are compressed before other tasks may run.
const SLICE_BYTES: usize = 32 << 10;

pub(super) enum Part {
    Data(Vec<u8>),
    /// The file is complete.
    End,
}

/// Collects what the ZIP writer produces, until it is sent.
#[derive(Clone)]
struct Output {
    buffer: Arc<Mutex<Vec<u8>>>,
    sender: Sender<Part>,
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Output {
    async fn send_buffer(&self) -> Result<(), ExportError> {
        let bytes = std::mem::take(&mut *self.buffer.lock());
        if bytes.is_empty() { Ok(()) } else { self.send(Part::Data(bytes)).await }
    }

    async fn send(&self, part: Part) -> Result<(), ExportError> {
        self.sender.send_timeout(part, SILENCE_MAX).await.map_err(|_| ExportError::ClientGone)
    }
}

pub(super) struct Archive {
    zip: ZipWriter<StreamWriter<Output>>,
    output: Output,
    modified: DateTime,
    is_list_empty: bool,
}

impl Archive {
    pub(super) fn new(sender: Sender<Part>, now: Wall) -> Archive {
        let output = Output { buffer: Arc::default(), sender };
        let modified = zip_time(now).unwrap_or_default();
        Archive { zip: ZipWriter::new_stream(output.clone()), output, modified, is_list_empty: true }
    }

    pub(super) fn begin_file(&mut self, name: &str) -> Result<(), ExportError> {
        // Pictures too: a reader that streams cannot find the end of an uncompressed file whose size follows it.
        let options = SimpleFileOptions::default()
            .compression_method(CompressionMethod::Deflated)
            .compression_level(Some(1))
            .last_modified_time(self.modified);
        Ok(self.zip.start_file(name, options)?)
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), ExportError> {
        for slice in bytes.chunks(SLICE_BYTES) {
            self.zip.write_all(slice)?;
            self.output.send_buffer().await?;
        }
        Ok(())
    }

    /// Begins a file with a JSON array.
    pub(super) fn begin_list(&mut self, name: &str) -> Result<(), ExportError> {
        self.begin_file(name)?;
        self.is_list_empty = true;
        Ok(self.zip.write_all(b"[")?)
    }

    pub(super) async fn add_item(&mut self, item: Value) -> Result<(), ExportError> {
        let separator = if self.is_list_empty { "" } else { "," };
        self.is_list_empty = false;
        let line = format!("{separator}\n{item}");
        self.write(line.as_bytes()).await
    }

    /// Sends at least a space, so that no proxy gives up during a long search, and a cancelled download is noticed.
    pub(super) async fn flush_list(&mut self) -> Result<(), ExportError> {
        self.zip.write_all(b" ")?;
        self.zip.flush()?;
        self.output.send_buffer().await
    }

    pub(super) async fn end_list(&mut self) -> Result<(), ExportError> {
        self.write(b"\n]\n").await
    }

    pub(super) async fn finish(self) -> Result<(), ExportError> {
        let output = self.zip.finish()?.into_inner();
        output.send_buffer().await?;
        output.send(Part::End).await
    }
}

fn zip_time(at: Wall) -> Option<DateTime> {
    let rfc3339 = at.to_string();
    let year = rfc3339.get(..4)?.parse().ok()?;
    let field = |start: usize| rfc3339.get(start..start + 2)?.parse::<u8>().ok();
    DateTime::from_date_and_time(year, field(5)?, field(8)?, field(11)?, field(14)?, field(17)?).ok()
}
