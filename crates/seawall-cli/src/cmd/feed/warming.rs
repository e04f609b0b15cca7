//! `seawall feed warming`: shows the hit share and the wasted work of each kind of cache warming.

use seawall_feed::warming::WarmingReport;

use super::client::{Auth, FeedClient};
use crate::exit::Failure;

pub(super) async fn show(feed: &FeedClient) -> Result<(), Failure> {
    let reports: Vec<WarmingReport> = feed.get(Auth::Operator, "/operator/warming").await?;
    reports.iter().try_for_each(|report| feed.api.print(report, || format_report(report)))
}

fn format_report(report: &WarmingReport) -> String {
    let WarmingReport { kind, pending, hit, missed, unread, failed, hit_share } = report;
    let share = hit_share.map_or("-".to_owned(), |share| format!("{:.0} %", share * 100.0));
    format!(
        "{:<10}  hit share {share:>5}  hit {hit}, wasted {} (missed {missed}, unread {unread}), pending {pending}, \
         failed {failed}",
        kind.name(),
        missed + unread
    )
}
