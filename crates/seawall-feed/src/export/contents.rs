//! The files of an export. Other people's posts appear only as ids, so an export shows nothing that a lock or a block hides.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use seawall_media::{File, Key};
use seawall_net::resp::client::Pipeline;
use seawall_policy::deadline::Deadline;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::archive::Archive;
use super::{ExportError, SILENCE_MAX};
use crate::error::FeedError;
use crate::graph::pages::{Authored, FIRST_CURSOR, ListItem};
use crate::graph::{Object, RETRY_AFTER, edges, query};
use crate::id::Id;
use crate::model::User;
use crate::service::{REQUESTED, REQUESTED_BY, Service};
use crate::time::unix_seconds;
use crate::{avatars, pictures};

const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// After each page of comments the export pauses for as long as the page took, up to this.
const PAUSE_MAX: Duration = Duration::from_secs(1);
const REPORTS_PER_READ: usize = 100;
/// Each is usually a read from the graph's store, and all must fit in one timeout.
const COMMENTS_PER_READ: usize = 50;
const RETRIES_MAX: usize = 10;

/// What a list leads to.
#[derive(Clone, Copy)]
enum Target {
    OwnPost,
    Post,
    User,
}

/// Each file with its list in the graph.
const LISTS: [(&str, &str, Target); 10] = [
    ("posts.json", "authored", Target::OwnPost),
    ("reactions.json", "likes", Target::Post),
    ("shares.json", "shares", Target::Post),
    ("hidden.json", "hides", Target::Post),
    ("follows.json", "follows", Target::User),
    ("followers.json", "followed_by", Target::User),
    ("requests-sent.json", REQUESTED, Target::User),
    ("requests-received.json", REQUESTED_BY, Target::User),
    ("blocks.json", "blocks", Target::User),
    ("mutes.json", "mutes", Target::User),
];

/// The pictures that follow the lists, each with its name in the archive.
type Files = Vec<(String, Key)>;

pub(super) struct Contents {
    pub(super) service: Arc<Service>,
    pub(super) user: Id,
    pub(super) token: String,
}

impl Contents {
    pub(super) async fn write(&self, profile: &User, archive: &mut Archive) -> Result<(), ExportError> {
        archive.begin_file("profile.json")?;
        archive.write(&serde_json::to_vec_pretty(profile)?).await?;

        let avatar = self.service.avatar(self.user, self.begin_step().await?).await?;
        let mut files = Files::from_iter(avatar.map(|key| (avatars::FILE_NAME.to_owned(), key)));
        for (name, list, target) in LISTS {
            archive.begin_list(name)?;
            self.write_list(list, target, &mut files, archive).await?;
        }
        self.write_comments(archive).await?;
        self.write_reports(archive).await?;
        self.write_files(files, archive).await
    }

    /// Checks that the user still has access, and returns the step's deadline.
    async fn begin_step(&self) -> Result<Deadline, FeedError> {
        with_retries(|| self.service.token_owner(&self.token)).await?;
        Ok(Deadline::after(self.service.deps().clock.now(), STEP_TIMEOUT))
    }

    async fn write_list(
        &self,
        list: &str,
        target: Target,
        files: &mut Files,
        archive: &mut Archive,
    ) -> Result<(), ExportError> {
        let mut next = Some(FIRST_CURSOR.to_owned());
        while let Some(cursor) = next {
            let deadline = self.begin_step().await?;
            let page =
                with_retries(|| self.service.deps().graph.list_page(self.user, list, &cursor, deadline))
                    .await?;
            let items = match target {
                Target::OwnPost => self.own_posts(&page.items, files, deadline).await?,
                Target::User => with_retries(|| self.users(&page.items, deadline)).await?,
                Target::Post => page.items.iter().map(post_reference).collect(),
            };

            for item in items {
                archive.add_item(item).await?;
            }
            archive.flush_list().await?;
            next = page.next;
        }
        archive.end_list().await
    }

    async fn own_posts(
        &self,
        listed: &[ListItem],
        files: &mut Files,
        deadline: Deadline,
    ) -> Result<Vec<Value>, FeedError> {
        let post_ids = ids(listed);
        let found = with_retries(|| self.service.objects(&post_ids, deadline)).await?;
        let mut posts = Vec::new();
        for (item, object) in listed.iter().zip(found) {
            let Some(Object::Post(post)) = object else { continue };
            let id = item.edge.to;
            let pictures = if post.has_pictures { self.pictures(id, files).await? } else { Vec::new() };
            posts.push(json!({
                "id": id,
                "at": item.edge.at.seconds(),
                "edited": post.edited,
                "text": post.text,
                "url": post.url,
                "pictures": pictures,
            }));
        }
        Ok(posts)
    }

    async fn pictures(&self, post: Id, files: &mut Files) -> Result<Vec<Value>, FeedError> {
        let stored = self.service.deps().media.table().files_of(pictures::subject(self.user, post)).await?;
        let mut described = Vec::new();
        for (index, (key, File { name, .. }, alt)) in stored.into_iter().enumerate() {
            let name = format!("pictures/{post}-{}-{name}", index + 1);
            described.push(json!({"file": name, "alt": alt.unwrap_or_default()}));
            files.push((name, key));
        }
        Ok(described)
    }

    async fn users(&self, listed: &[ListItem], deadline: Deadline) -> Result<Vec<Value>, FeedError> {
        let authors = self.service.authors(&ids(listed), deadline).await?;
        let mut users = Vec::new();
        for (item, author) in listed.iter().zip(authors) {
            let handle =
                author.filter(|author| !self.service.is_suspended(author.id)).map(|author| author.handle);
            users.push(json!({"id": item.edge.to, "handle": handle, "at": item.edge.at.seconds()}));
        }
        Ok(users)
    }

    /// The graph has no list of a user's comments, so this reads everyone's.
    async fn write_comments(&self, archive: &mut Archive) -> Result<(), ExportError> {
        let deps = self.service.deps();
        archive.begin_list("comments.json")?;

        let mut next = Some(FIRST_CURSOR.to_owned());
        while let Some(cursor) = next {
            let started = deps.clock.now();
            let deadline = self.begin_step().await?;
            let mut page = with_retries(|| deps.graph.authored_page("comment", &cursor, deadline)).await?;
            sleep(deps.clock.now().since(started).min(PAUSE_MAX)).await;

            page.items.retain(|comment| comment.author == self.user);
            for own in page.items.chunks(COMMENTS_PER_READ) {
                let deadline = self.begin_step().await?;
                for item in with_retries(|| self.comments(own, deadline)).await? {
                    archive.add_item(item).await?;
                }
            }
            archive.flush_list().await?;
            next = page.next;
        }
        archive.end_list().await
    }

    /// Adds the post and the time to each comment. One that has none was never published, or is being deleted.
    async fn comments(&self, own: &[Authored], deadline: Deadline) -> Result<Vec<Value>, FeedError> {
        let mut pipeline = Pipeline::new();
        for comment in own {
            query::range(&mut pipeline, comment.id, "commented_on", 0, 1);
        }
        let response = self.service.deps().graph.read_bulk(&pipeline, deadline).await?;

        let replies = &mut response.values();
        let mut comments = Vec::new();
        for Authored { id, text, .. } in own {
            if let Some(edge) = edges(replies)?.pop() {
                comments.push(json!({"id": id, "post": edge.to, "at": edge.at.seconds(), "text": text}));
            }
        }
        Ok(comments)
    }

    async fn write_reports(&self, archive: &mut Archive) -> Result<(), ExportError> {
        let storage = &self.service.deps().storage;
        archive.begin_list("reports.json")?;

        let mut before = None;
        loop {
            let page =
                storage.reports_by(self.user, before, REPORTS_PER_READ).await.map_err(FeedError::from)?;
            if page.is_empty() {
                return archive.end_list().await;
            }

            for report in page {
                before = Some(report.id);
                let item = json!({
                    "target": report.filing.target,
                    "at": unix_seconds(report.at),
                    "category": report.filing.category,
                    "note": report.filing.note,
                });
                archive.add_item(item).await?;
            }
        }
    }

    async fn write_files(&self, files: Files, archive: &mut Archive) -> Result<(), ExportError> {
        let mut missing = String::new();
        for (name, key) in files {
            self.begin_step().await?;
            let opened = timeout(SILENCE_MAX, self.service.deps().media.read(&key)).await??;
            // One lost picture must not keep a user from all the rest.
            let Some(mut chunks) = opened else {
                missing.extend([name.as_str(), "\n"]);
                continue;
            };

            archive.begin_file(&name)?;
            while let Some(chunk) = timeout(SILENCE_MAX, chunks.try_next()).await?? {
                archive.write(&chunk).await?;
            }
        }

        if !missing.is_empty() {
            archive.begin_file("missing.txt")?;
            archive.write(missing.as_bytes()).await?;
        }
        Ok(())
    }
}

/// A download cannot be resumed, so it waits out a failover or a short overload.
async fn with_retries<T, F>(read: impl Fn() -> F) -> Result<T, FeedError>
where
    F: Future<Output = Result<T, FeedError>>,
{
    for _ in 0..RETRIES_MAX {
        match read().await {
            Err(FeedError::Unavailable { .. } | FeedError::Overloaded) => {}
            result => return result,
        }
        sleep(RETRY_AFTER).await;
    }
    read().await
}

fn ids(listed: &[ListItem]) -> Vec<Id> {
    listed.iter().map(|item| item.edge.to).collect()
}

fn post_reference(item: &ListItem) -> Value {
    let mut reference = json!({"post": item.edge.to, "at": item.edge.at.seconds()});
    if let Some(reaction) = item.fields {
        reference["reaction"] = reaction.name().into();
    }
    reference
}
