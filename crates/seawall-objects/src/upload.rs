//! Writes a large object in parts, several at a time.

use std::collections::VecDeque;

use object_store::path::Path as Key;
use object_store::{Attribute, Attributes, MultipartUpload};
use tokio::sync::oneshot;

use super::{Location, ObjectError, Objects};

/// The smallest part of a multipart upload. S3's minimum is 5 MiB.
const PART_BYTES_MIN: usize = 8 << 20;
/// S3 allows 10,000 parts. The margin is for an object that turns out larger than expected.
const PARTS_PLANNED_MAX: u64 = 5_000;
/// Parts that an upload holds in memory and sends at once. S3 limits the speed of each connection.
pub(super) const PARTS_IN_FLIGHT_MAX: usize = 4;

impl Objects {
    /// Starts to write an object of about `expected_bytes`. A directory ignores `storage_class`.
    #[must_use]
    pub fn upload(&self, key: &str, expected_bytes: u64, storage_class: Option<&str>) -> Upload {
        let class = storage_class.filter(|_| matches!(self.location, Location::S3 { .. }));
        Upload {
            objects: self.clone(),
            key: key.to_owned(),
            attributes: class.map(|class| (Attribute::StorageClass, class.to_owned())).into_iter().collect(),
            part_bytes: PART_BYTES_MIN.max((expected_bytes / PARTS_PLANNED_MAX) as usize),
            buffer: Vec::new(),
            multipart: None,
            in_flight: VecDeque::new(),
        }
    }
}

/// An object that is being written. It appears at [`Upload::finish`].
#[derive(Debug)]
pub struct Upload {
    objects: Objects,
    key: String,
    attributes: Attributes,
    part_bytes: usize,
    buffer: Vec<u8>,
    multipart: Option<Box<dyn MultipartUpload>>,
    /// The results of the parts that are being sent, oldest first. Dropping one cancels its part.
    in_flight: VecDeque<oneshot::Receiver<object_store::Result<()>>>,
}

impl Upload {
    /// Appends to the object.
    pub async fn write(&mut self, mut data: &[u8]) -> Result<(), ObjectError> {
        // Some services require all parts but the last to have the same size.
        while let Some((head, rest)) = data.split_at_checked(self.part_bytes - self.buffer.len()) {
            self.buffer.extend_from_slice(head);
            self.send_part().await.map_err(self.objects.error("write", &self.key))?;
            data = rest;
        }
        self.buffer.extend_from_slice(data);
        Ok(())
    }

    /// Completes the object. After an error, call [`Upload::abort`].
    pub async fn finish(&mut self) -> Result<(), ObjectError> {
        self.complete().await.map_err(self.objects.error("write", &self.key))
    }

    /// Discards the parts that were sent, if the service can be reached.
    pub async fn abort(&mut self) {
        self.in_flight.clear();
        if let Some(mut multipart) = self.multipart.take() {
            drop(multipart.abort().await);
        }
    }

    async fn send_part(&mut self) -> object_store::Result<()> {
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => {
                let key = Key::from(self.key.as_str());
                let options = self.attributes.clone().into();
                none.insert(self.objects.store.put_multipart_opts(&key, options).await?)
            }
        };
        let part = multipart.put_part(std::mem::take(&mut self.buffer).into());
        if matches!(self.objects.location, Location::Directory(_)) {
            return part.await;
        }

        // A task, so that the part is sent while the caller prepares the next.
        let (mut sender, receiver) = oneshot::channel();
        self.objects.shared.tasks.connection("upload-part", async move {
            tokio::select! {
                result = part => drop(sender.send(result)),
                () = sender.closed() => {}
            }
        });
        self.in_flight.push_back(receiver);
        self.wait_for_parts(PARTS_IN_FLIGHT_MAX - 1).await
    }

    /// Waits until at most `left` parts are in flight.
    async fn wait_for_parts(&mut self, left: usize) -> object_store::Result<()> {
        while self.in_flight.len() > left
            && let Some(part) = self.in_flight.pop_front()
        {
            part.await
                .map_err(|ended| object_store::Error::Generic { store: "S3", source: ended.into() })??;
        }
        Ok(())
    }

    async fn complete(&mut self) -> object_store::Result<()> {
        if self.multipart.is_some() && !self.buffer.is_empty() {
            self.send_part().await?;
        }
        self.wait_for_parts(0).await?;

        match &mut self.multipart {
            Some(multipart) => multipart.complete().await?,
            None => {
                let key = Key::from(self.key.as_str());
                let contents = std::mem::take(&mut self.buffer);
                self.objects.store.put_opts(&key, contents.into(), self.attributes.clone().into()).await?
            }
        };
        self.multipart = None;
        Ok(())
    }
}
