//! Pictures in posts.
//!
//! The graph's post says only that it has pictures, by its `kind`; which ones is in the feed's own store. No commit spans
//! both, so a claim is provisional: the clean-up later asks the graph whether the post exists, and keeps or deletes its
//! pictures accordingly. A crash between the two writes therefore loses no picture and leaves none behind.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use http::Method;
use seawall_cluster::ownership::{Ownership, Range};
use seawall_media::table::{Claim, Subject};
use seawall_media::{Error, Expected, File, Key, Media, Owner, Purpose, Setup, is_multipart};
use seawall_net::host::{Fault, Host};
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::outbox::{Options, Outbox};
use seawall_store::{Files, Op};

use crate::avatars;
use crate::config::Config;
use crate::error::FeedError;
use crate::id::Id;
use crate::model::{NewPicture, Picture};
use crate::service::Service;
use crate::storage::{Storage, hk_user};

/// Per post.
pub(crate) const PICTURES_MAX: usize = 4;
/// Characters of a description.
pub(crate) const ALT_MAX: usize = 1500;
/// The start of the path of every picture.
pub(crate) const PREFIX: &str = "/media";
pub(crate) const UPLOAD_PATH: &str = "/api/v1/pictures";
/// For the rest of a request, once its pictures are stored.
pub(crate) const AFTER_UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// When the clean-up checks that a post exists, in milliseconds: long after any request to create or delete it has ended.
const CHECK_AFTER_MS: i64 = 3_600_000;
const GRAPH_WAIT_MAX: Duration = Duration::from_secs(30);
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn open(
    config: &Config,
    files: &Files,
    storage: &Storage,
    ownership: &Ownership,
    host: &Host,
) -> Result<Arc<Media>, Fault> {
    let ranges = ownership.clone();
    let is_leader = Box::new(move || ranges.view().term(Range::FIRST).is_some());
    let ownership = ownership.clone();
    let members =
        Box::new(move || ownership.view().members().iter().filter_map(|member| member.addr(0)).collect());
    let setup = Setup { system: crate::NAME, files, shards: &storage.shards, members, is_leader };
    Media::new(&config.files, setup, host)
}

/// Starts the delivery of purges to the CDNs.
pub(crate) fn start_outbox(media: &Media, storage: &Storage, host: &Host) -> Result<Outbox, Fault> {
    let shards = &storage.shards;
    let outbox = Outbox::start(Options::default(), media.purges(), host)?;
    if media.purges().is_empty() {
        outbox.clean_up(shards)
    } else {
        outbox.deliver_from(shards)
    }
    Ok(outbox)
}

pub(crate) fn start_cleanup(service: &Arc<Service>) {
    let deps = service.deps();
    let service = service.clone();
    let exists: seawall_media::SubjectExists = Box::new(move |author, subject, key| {
        let service = service.clone();
        Box::pin(async move {
            // The first pass runs at the start, and a failed check is repeated only after a minute.
            let mut has_graph = service.deps().graph.has_been_usable();
            drop(tokio::time::timeout(GRAPH_WAIT_MAX, has_graph.wait_for(|has| *has)).await);

            let id = |id: i64| Id::try_from(id.cast_unsigned()).ok();
            let deadline = Deadline::after(service.deps().clock.now(), CHECK_TIMEOUT);
            if subject == author {
                return Some(service.avatar(id(author)?, deadline).await.ok()? == Some(key));
            }
            service.is_published(id(author)?, id(subject)?, deadline).await.ok()
        })
    });
    deps.media.start_cleanup(deps.outbox.clone(), Some(exists));
}

/// Whether a request may carry a picture, and so gets the time for one.
pub(crate) fn is_upload(request: &Request) -> bool {
    match request.uri().path() {
        UPLOAD_PATH => request.method() == Method::POST,
        avatars::API_PATH => request.method() == Method::PUT,
        "/post" | avatars::FORM_PATH => request.method() == Method::POST && is_multipart(request.headers()),
        _ => false,
    }
}

/// The key of a user's upload, if `id` is well-formed.
pub(crate) fn upload_key(user: Id, id: &str) -> Option<Key> {
    Key::parse(&format!("{:016x}{id}", hk_user(user)))
}

pub(crate) fn owner(user: Id) -> Owner {
    Owner { hk: hk_user(user), id: user.to_sql() }
}

pub(crate) fn subject(author: Id, post: Id) -> Subject {
    Subject { owner: owner(author), scope: 0, id: post.to_sql() }
}

/// What a user's form may hold.
pub(crate) fn expected(user: Id, purpose: Purpose, files_max: usize, text_bytes_max: usize) -> Expected {
    Expected { owner: owner(user), purpose, files_max, text_bytes_max }
}

pub(crate) fn to_model(media: &Media, key: Key, file: &File, alt: String) -> Picture {
    let (origin, (width, height)) = (&media.config().public_url, file.dimensions.unwrap_or_default());
    let thumbnail_url = format!("{origin}{}", file.thumbnail.as_ref().unwrap_or(&file.content).path);
    Picture { id: key.id, url: format!("{origin}{}", file.content.path), thumbnail_url, width, height, alt }
}

pub(crate) async fn of_post(media: &Media, author: Id, post: Id) -> Result<Vec<Picture>, FeedError> {
    let files = media.table().files_of(subject(author, post)).await?;
    Ok(files
        .into_iter()
        .map(|(key, file, alt)| to_model(media, key, &file, alt.unwrap_or_default()))
        .collect())
}

fn unknown_picture() -> FeedError {
    FeedError::Invalid(
        "pictures: use the ids of your own uploads, within an hour and in one post each".to_owned(),
    )
}

impl Service {
    /// Refuses pictures that do not exist, before anything of the post is written.
    pub(crate) async fn check_pictures(&self, author: Id, pictures: &[NewPicture]) -> Result<(), FeedError> {
        for picture in pictures {
            let key = upload_key(author, &picture.id).ok_or_else(unknown_picture)?;
            self.deps().media.table().find(&key).await?.ok_or_else(unknown_picture)?;
        }
        Ok(())
    }

    /// Replaces a post's pictures.
    pub(crate) async fn set_pictures(
        &self,
        author: Id,
        post: Id,
        pictures: &[NewPicture],
    ) -> Result<(), FeedError> {
        let (subject, check_at) = (subject(author, post), Some(self.check_time()));
        let mut ops = vec![subject.release()];
        for (position, NewPicture { id, alt }) in (0..).zip(pictures) {
            ops.push(subject.claim(Claim { id, position, description: Some(alt), check_at }));
        }
        self.write_pictures(author, ops).await
    }

    pub(crate) fn check_time(&self) -> Wall {
        Wall(self.deps().media.now().0 + CHECK_AFTER_MS)
    }

    pub(crate) async fn write_pictures(&self, author: Id, ops: Vec<Op>) -> Result<(), FeedError> {
        self.deps().media.table().write(hk_user(author), ops).await?.then_some(()).ok_or_else(unknown_picture)
    }
}

/// For the errors of the table. Those of an upload become responses directly.
impl From<Error> for FeedError {
    fn from(error: Error) -> FeedError {
        tracing::debug!(?error, "cannot use the table of pictures");
        FeedError::Overloaded
    }
}
