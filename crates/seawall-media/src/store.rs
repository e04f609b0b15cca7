//! Stores one file that is in memory.

use bytes::Bytes;
use seawall_net::random;
use tokio::sync::Semaphore;

use crate::file::{ascii_name, type_of_name};
use crate::picture::{self, Format, Header, Prepared};
use crate::{Error, File, Key, Media, Object, Owner, Purpose, clean_name};

/// For the whole process, because decoding takes a core and memory. Waiting uploads are bounded by their own memory.
static DECODERS: Semaphore = Semaphore::const_new(DECODERS_MAX as usize);
const DECODERS_MAX: u32 = 2;
/// A picture with more pixels is decoded alone.
const LARGE_PIXELS: u64 = 13_000_000;

impl Media {
    /// Checks a file and stores it durably. It is deleted after an hour unless it is [claimed](crate::table::Subject::claim).
    pub async fn store(
        &self,
        owner: Owner,
        purpose: Purpose,
        name: &str,
        bytes: Bytes,
    ) -> Result<(Key, File), Error> {
        let stored =
            self.outage.watch(Box::pin(self.check_and_store(owner, purpose, clean_name(name), bytes))).await;
        stored.inspect_err(|error| self.report("upload", error))
    }

    async fn check_and_store(
        &self,
        owner: Owner,
        purpose: Purpose,
        name: String,
        mut bytes: Bytes,
    ) -> Result<(Key, File), Error> {
        if bytes.len() > self.config.size_max() {
            return Err(Error::TooLarge(self.config.size_max()));
        }
        self.location.check_shared()?;
        let picture = match self.prepare(purpose, bytes.clone()).await {
            Err(Error::NotAPicture) if purpose == Purpose::Attachment => None,
            // It becomes a download, without dimensions or a picture's type, so that no client decodes it unasked.
            Err(error @ Error::TooManyPixels(_)) if purpose == Purpose::Attachment => {
                let stripped = self.host.tasks.blocking(move || picture::without_metadata(&bytes)).await;
                bytes = stripped.ok().flatten().ok_or(error)?;
                None
            }
            prepared => Some(prepared?),
        };
        let key = Key { hk: owner.hk, id: random::hex_id().map_err(|e| Error::Storage(e.to_string()))? };
        let file = describe(owner, purpose, &key, name, bytes.len(), picture.as_ref());

        let store = self.location.store(&self.table).await?;
        if let Some(access) = &store.access {
            access.check_upload().await?;
        }
        self.table.insert(owner, &key, &file).await?;
        let (content, thumbnail) = picture.map_or((bytes, None), |it| (it.content.1, it.thumbnail));
        store.objects.put(&key.object(false), content).await?;
        if let Some((_, thumbnail)) = thumbnail {
            store.objects.put(&key.object(true), thumbnail).await?;
        }

        if let Some(backup) = &self.backup {
            backup.stored(self.stored_file(store, &key, &file));
        }
        self.metrics.stored.inc();
        self.metrics.stored_bytes.inc_by(file.content.size + file.thumbnail.as_ref().map_or(0, |it| it.size));
        Ok((key, file))
    }

    async fn prepare(&self, purpose: Purpose, bytes: Bytes) -> Result<Prepared, Error> {
        let header = Header::read(&bytes, self.config.pixels_max)?;
        let permits = if header.pixels() > LARGE_PIXELS { DECODERS_MAX } else { 1 };
        let permit = DECODERS.acquire_many(permits).await.map_err(|_| Error::Busy)?;
        // The thread keeps the permit, because it goes on when the request is dropped.
        let prepare = move || {
            let _permit = permit;
            picture::prepare(bytes, header, purpose)
        };
        // A decoder that panics has met a damaged file.
        self.host.tasks.blocking(prepare).await.unwrap_or(Err(Error::NotAPicture))
    }
}

fn describe(
    owner: Owner,
    purpose: Purpose,
    key: &Key,
    name: String,
    size: usize,
    picture: Option<&Prepared>,
) -> File {
    let (directory, name) = match (purpose, picture) {
        (Purpose::Avatar, _) => (format!("/avatars/{}", owner.id), format!("{}.png", key.id)),
        (Purpose::ProfilePicture, _) => (format!("/media/{key}"), "avatar.png".to_owned()),
        // A camera's file name tells the time and the make.
        (Purpose::Picture, Some(it)) => {
            (format!("/media/{key}"), format!("picture.{}", it.content.0.extension()))
        }
        _ => (format!("/attachments/{key}"), name),
    };
    let (content_type, size) =
        picture.map_or((type_of_name(&name), size), |it| (it.content.0.content_type(), it.content.1.len()));
    let thumbnail = |(format, bytes): &(Format, Bytes)| Object {
        path: format!("{directory}/thumbnail/small.{}", format.extension()),
        content_type: format.content_type().to_owned(),
        size: bytes.len() as u64,
    };
    File {
        content: Object {
            path: format!("{directory}/{}", ascii_name(&name)),
            content_type: content_type.to_owned(),
            size: size as u64,
        },
        thumbnail: picture.and_then(|it| it.thumbnail.as_ref()).map(thumbnail),
        dimensions: picture.map(|it| it.dimensions),
        needs_signature: purpose == Purpose::Attachment,
        name,
    }
}
