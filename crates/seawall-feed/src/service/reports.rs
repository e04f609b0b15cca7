//! Filing, listing and dismissing reports. A moderator is shown no report of their own account.

use std::collections::HashMap;

use seawall_policy::deadline::Deadline;

use super::users::check_text;
use super::{Moderator, Service, after_write};
use crate::error::FeedError;
use crate::graph::Object;
use crate::id::Id;
use crate::model::{Author, Picture, Timeline};
use crate::pictures;
use crate::report::{NewReport, Report, Resolution};
use crate::storage::{
    Filing, Job, NotificationKind, OPEN_REPORTS_PER_USER_MAX, Priority, StoredReport, UserFlag,
};
use crate::time::unix_seconds;

/// Maximum length of a report's note, in characters.
const NOTE_MAX: usize = 1_000;

/// What a user reports.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Reported {
    User(Id),
    Post(Id),
    Comment { post: Id, comment: Id },
}

impl Service {
    /// Files a report, and notifies the moderators. A repeat updates the open one.
    pub(crate) async fn report(
        &self,
        reporter: Id,
        reported: Reported,
        NewReport { category, note }: NewReport,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        let note = note.trim().replace("\r\n", "\n");
        if !note.is_empty() {
            check_text("note", &note, NOTE_MAX)?;
        }
        self.check_write(reporter)?;
        self.check_rate(&self.follow_limiter, reporter)?;
        let (user, text) = self.evidence(reporter, reported, deadline).await?;
        if user == reporter {
            return Err(FeedError::Invalid("you cannot report yourself".to_owned()));
        }
        self.require_upgraded().await?;

        let (target, post) = match reported {
            Reported::User(user) => (user, None),
            Reported::Post(post) => (post, Some(post)),
            Reported::Comment { post, comment } => (comment, Some(post)),
        };
        let filing = Filing { reporter, user, target, post, category, note, text };
        let Some(report) = self.deps.storage.add_report(&filing, deadline).await? else {
            let message =
                format!("you have {OPEN_REPORTS_PER_USER_MAX} open reports; wait until some are handled");
            return Err(FeedError::Invalid(message));
        };

        let kind = NotificationKind::Reported { report };
        let mut jobs = Vec::new();
        for to in self.deps.flags.users(UserFlag::Moderator) {
            if to != reporter && to != user {
                jobs.push((Priority::Online, Job::Notify { from: reporter, to, kind, at: self.now() }));
            }
        }
        after_write(self.deps.storage.enqueue(&jobs, None, deadline).await.map_err(FeedError::from))
    }

    /// The author and the text of something that the reporter may read. An account can be reported across a block.
    async fn evidence(
        &self,
        reporter: Id,
        reported: Reported,
        deadline: Deadline,
    ) -> Result<(Id, String), FeedError> {
        match reported {
            Reported::User(user) => {
                Ok((user, self.profile(user, None, deadline).await?.about.unwrap_or_default()))
            }
            Reported::Post(post) => {
                let (found, _) = self.visible_post(Some(reporter), post, deadline).await?;
                let link = found.url.map(|url| format!("\n{url}")).unwrap_or_default();
                Ok((found.author, format!("{}{link}", found.text)))
            }
            Reported::Comment { post, comment } => {
                let reader = self.comment_reader(Some(reporter), post, deadline).await?;
                let Some(Object::Comment(found)) = self.object(comment, deadline).await? else {
                    return Err(FeedError::PostNotFound(comment));
                };
                let is_readable = self.is_linked(comment, "commented_on", post, deadline).await?
                    && self.standing(reader, found.author, deadline).await?.shows_comments();
                if is_readable {
                    Ok((found.author, found.text))
                } else {
                    Err(FeedError::PostNotFound(comment))
                }
            }
        }
    }

    /// Lists the open or the closed reports, newest first.
    pub(crate) async fn reports(
        &self,
        by: Moderator,
        are_closed: bool,
        after: Option<Id>,
        limit: usize,
        deadline: Deadline,
    ) -> Result<Timeline<Report>, FeedError> {
        let mut page = self.deps.storage.reports(are_closed, after, by.0, limit + 1).await?;
        let has_more = page.len() > limit;
        page.truncate(limit);
        let next = page.last().filter(|_| has_more).map(|last| last.id.to_string());

        let mut ids = Vec::new();
        for report in &page {
            ids.extend([report.filing.reporter, report.filing.user]);
            ids.extend(report.closed_by);
        }
        let found = self.authors(&ids, deadline).await?;
        let names: HashMap<Id, Author> =
            found.into_iter().flatten().map(|author| (author.id, author)).collect();

        let mut items = Vec::with_capacity(page.len());
        for report in page {
            let Filing { user, target, post, .. } = report.filing;
            let pictures = if post == Some(target) && !are_closed {
                pictures::of_post(&self.deps.media, user, target).await?
            } else {
                Vec::new()
            };
            let Some(mut item) = to_model(report, pictures, &names) else { continue };

            // A reported account's avatar is shown despite its lock.
            if post.is_none()
                && !are_closed
                && let Some(Object::User(profile)) = self.object(user, deadline).await?
            {
                item.user = crate::avatars::author(&self.deps.media, user, &profile, true);
            }
            items.push(item);
        }
        Ok(Timeline { items, next })
    }

    /// Closes a report without acting on it. One that is closed stays as it is.
    pub(crate) async fn dismiss_report(
        &self,
        by: Moderator,
        report: Id,
        deadline: Deadline,
    ) -> Result<(), FeedError> {
        let user = self.deps.storage.reported_user(report).await?;
        if user.is_none() || user == by.0 {
            return Err(FeedError::NotFound("report"));
        }
        Ok(self.deps.storage.close_reports(Resolution::Dismissed, report, by.0, deadline).await?)
    }
}

/// `None` if one of the two accounts is being erased.
fn to_model(report: StoredReport, pictures: Vec<Picture>, names: &HashMap<Id, Author>) -> Option<Report> {
    let Filing { reporter, user, target, post, category, note, text } = report.filing;
    Some(Report {
        id: report.id,
        at: unix_seconds(report.at),
        reporter: names.get(&reporter)?.clone(),
        user: names.get(&user)?.clone(),
        post,
        comment: post.is_some_and(|post| post != target).then_some(target),
        category,
        note,
        text,
        pictures,
        resolution: report.resolution,
        closed_by: report.closed_by.and_then(|moderator| names.get(&moderator).cloned()),
    })
}
