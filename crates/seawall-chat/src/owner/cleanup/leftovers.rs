//! A daily pass that deletes the locations and read positions of deleted channels, which are on other shards than
//! their guild, and any of their messages that a crash has left. It also finishes the deletions in group DMs.

use std::collections::BTreeSet;
use std::time::Duration;

use seawall_policy::Wall;
use serde::{Deserialize, Serialize};

use super::{Job, JobResult, erasure};
use crate::id::Id;
use crate::owner::limits::WRITE_TIMEOUT;
use crate::storage::{ChannelLocation, Page, ReferenceKey, progress_put};

/// How often the job looks whether a pass is due.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// The name of the saved pass.
const PASS: &str = "leftovers";
const DAY_MS: i64 = 86_400_000;
const ROWS_PER_READ: usize = 1000;

#[derive(Serialize, Deserialize)]
struct Pass {
    started_at: i64,
    /// `None` once it has finished.
    after: Option<ReferenceKey>,
}

/// Examines one page of rows. Returns false if no pass is due.
pub(super) async fn run(job: &mut Job) -> JobResult<bool> {
    let now = job.term.clock.wall().0;
    let saved = job.term.storage.progress::<Pass>(PASS).await?;
    let current = saved.filter(|pass| pass.after.is_some() || (now - pass.started_at).abs() < DAY_MS);
    let mut pass = current.unwrap_or(Pass { started_at: now, after: Some(ReferenceKey::START) });
    let Some(after) = pass.after else { return Ok(false) };

    let page = job.term.storage.references_after(after, ROWS_PER_READ).await?;
    if page.is_empty() && after == ReferenceKey::START {
        return Ok(false);
    }

    // A location is written before its channel. So a new one is left alone and, as a clock may be wrong, an old one
    // is looked up again once a write in progress has ended.
    let old = page.iter().filter(|row| row.channel < Id::at(Wall(now - DAY_MS)));
    let channels = old.filter_map(|row| Some((row.guild?, row.channel))).collect();
    let mut deleted = unused_among(job, channels).await?;
    if !deleted.is_empty() {
        tokio::time::sleep(WRITE_TIMEOUT).await;
        job.working_since = job.term.clock.now();
        deleted = unused_among(job, deleted).await?;
    }

    for row in &page {
        if row.guild.is_none() && matches!(row.key, ReferenceKey::Location(_)) {
            check_direct(job, row.channel).await?;
        }
        let Some(guild) = row.guild.filter(|guild| deleted.contains(&(*guild, row.channel))) else {
            continue;
        };
        // The location goes last: nothing else leads to the messages.
        if matches!(row.key, ReferenceKey::Location(_)) {
            job.empty_channel(ChannelLocation::Guild(guild), row.channel).await?;
        }
        let (hk, delete) = row.key.delete();
        job.write(hk, delete).await?;
        job.throttle(0).await;
    }

    pass.after = page.last().map(|row| row.key);
    let (hk, save) = progress_put(PASS, Some(&pass));
    job.write(hk, save).await?;
    Ok(true)
}

/// Deletes the messages of a group DM that has ended, and the recipients whose erasure ran in a process of 0.2.0.
async fn check_direct(job: &mut Job, channel: Id) -> JobResult {
    let storage = job.term.storage.clone();
    // Read first, because a channel that has messages is not merely about to be created.
    let newest = storage.messages(ChannelLocation::Direct, channel, Page::Newest, 1, Id(0)).await?;
    match storage.direct(channel).await? {
        None if !newest.is_empty() => job.empty_channel(ChannelLocation::Direct, channel).await?,
        Some(group) if group.is_group() => {
            for user in group.recipients {
                if storage.deletion(user.id).await?.is_some() {
                    erasure::leave_group(job, channel, user.id).await?;
                }
            }
        }
        _ => {}
    }
    job.throttle(0).await;
    Ok(())
}

/// Each channel comes after its guild.
async fn unused_among(job: &mut Job, channels: BTreeSet<(Id, Id)>) -> JobResult<BTreeSet<(Id, Id)>> {
    let mut unused = BTreeSet::new();
    for (guild, channel) in channels {
        if !job.term.storage.is_channel_id_in_use(guild, channel).await? {
            unused.insert((guild, channel));
        }
        job.throttle(0).await;
    }
    Ok(unused)
}
