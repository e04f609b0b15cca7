//! The regions, each database's servers, and the failovers with their steps.

use askama::Template;
use axum::response::Response;
use seawall_net::problem::Problem;

use super::page::Page;
use super::view::{Badge, Tone};
use crate::regions::{MemberStatus, Progress, RegionState, Status, name};

#[derive(Template)]
#[template(path = "regions.html")]
struct RegionsPage<'a> {
    page: &'a Page,
    status: &'a Status,
}

pub(super) fn show(page: &Page) -> Result<Response, Problem> {
    let status =
        page.console.regions.status().ok_or_else(|| Problem::not_found("this cluster has no regions"))?;
    Ok(page.live("Regions", &RegionsPage { page, status: &status }))
}

fn region_state(state: &RegionState) -> Badge {
    let tone = match state {
        RegionState::Up => Tone::Good,
        RegionState::Unreachable | RegionState::Lost => Tone::Bad,
        RegionState::Unknown => Tone::Unknown,
    };
    tone.badge(name(state))
}

fn member_state(member: &MemberStatus) -> Badge {
    let tone = match member.state.as_str() {
        "running" => Tone::Good,
        "absent" => Tone::Bad,
        "unknown" => Tone::Unknown,
        _ => Tone::Warn,
    };
    tone.badge(&member.state)
}

fn progress(state: &Progress) -> Badge {
    let tone = match state {
        Progress::Running => Tone::Warn,
        Progress::Done => Tone::Good,
        Progress::Failed => Tone::Bad,
    };
    tone.badge(name(state))
}

fn or_dash(number: &Option<u64>) -> String {
    number.map_or_else(|| "–".to_owned(), |number| number.to_string())
}

fn seconds_between(start: &i64, end: &i64) -> String {
    format!("{:.1} s", end.saturating_sub(*start) as f64 / 1000.0)
}
