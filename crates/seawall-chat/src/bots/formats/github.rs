//! GitHub's events. Each becomes one embed, so a stranger's comment cannot mention anyone.

use serde_json::{Value, json};

use super::{fit, shortened, text};
use crate::bots::items;
use crate::error::ApiError;
use crate::form::{UNSUPPORTED, truncate};

pub(crate) const EVENT_HEADER: &str = "X-GitHub-Event";

/// Commits listed for a push.
const COMMITS_MAX: usize = 5;
/// Characters shown of a commit's subject.
const SUBJECT_MAX: usize = 72;
/// Characters shown of an issue, a comment or a release's notes.
const BODY_MAX: usize = 500;

const GREEN: u32 = 0x1A_7F37;
const RED: u32 = 0xCF_222E;

/// `None` for a ping, and for a minor action such as a new label: GitHub's settings select only whole events.
pub(crate) fn message(event: &str, payload: &Value) -> Result<Option<Value>, ApiError> {
    let Some(mut embed) = describe(event, payload)? else { return Ok(None) };
    let repository = required(payload, "repository", "full_name")?;
    let sender = required(payload, "sender", "login")?;

    embed["title"] = format!("[{repository}] {}", text(&embed["title"])).into();
    embed["author"] = json!({ "name": sender, "url": payload["sender"]["html_url"] });
    let mut embeds = [embed];
    fit(&mut embeds);
    Ok(Some(json!({ "username": "GitHub", "embeds": embeds })))
}

fn required<'a>(payload: &'a Value, object: &str, key: &str) -> Result<&'a str, ApiError> {
    let missing =
        || ApiError::field(&format!("{object}.{key}"), "BASE_TYPE_REQUIRED", "This field is required");
    payload[object][key].as_str().ok_or_else(missing)
}

fn describe(event: &str, payload: &Value) -> Result<Option<Value>, ApiError> {
    let action = text(&payload["action"]);
    let repository = &payload["repository"];
    let reference = format!("{} {}", text(&payload["ref_type"]), text(&payload["ref"]));
    let named = |what: &str, object: &str, key: &str| {
        about(&format!("{what}: {}", text(&payload[object][key])), &payload[object])
    };

    Ok(match event {
        "ping" => None,
        "push" => push(payload),
        "create" => Some(about(&format!("Created {reference}"), repository)),
        "delete" => Some(about(&format!("Deleted {reference}"), repository)),
        "issues" | "pull_request" | "discussion" => state_change(action, payload),
        "issue_comment" | "pull_request_review_comment" | "discussion_comment" | "commit_comment" => {
            (action == "created").then(|| comment(payload))
        }
        "pull_request_review" => (action == "submitted").then(|| review(payload)),
        "check_run" | "check_suite" | "workflow_run" => {
            (action == "completed").then(|| check(&payload[event], repository))
        }
        "release" => (action == "published").then(|| named("New release", "release", "tag_name")),
        "member" => (action == "added").then(|| named("New collaborator", "member", "login")),
        "fork" => Some(named("New fork", "forkee", "full_name")),
        "watch" => Some(about("New star", repository)),
        "public" => Some(about("Now public", repository)),
        other => {
            let message = format!("This server does not support the event \"{}\".", truncate(other));
            return Err(ApiError::field(EVENT_HEADER, UNSUPPORTED, message));
        }
    })
}

/// An embed that links to one of GitHub's objects, and quotes its text.
fn about(title: &str, object: &Value) -> Value {
    let body = object["body"].as_str().map(|body| shortened(body, BODY_MAX).replace(['\0', '\r'], ""));
    json!({ "title": title, "url": object["html_url"], "description": body })
}

fn push(payload: &Value) -> Option<Value> {
    let branch = text(&payload["ref"]).trim_start_matches("refs/heads/");
    let commits = items(&payload["commits"]);
    let title = match commits.len() {
        _ if payload["deleted"] == true => return None,
        _ if payload["forced"] == true => format!("Force-pushed {branch}"),
        // A new branch or tag has its own event.
        0 => return None,
        1 => format!("1 new commit on {branch}"),
        count => format!("{count} new commits on {branch}"),
    };

    let lines = Vec::from_iter(commits.iter().take(COMMITS_MAX).map(commit_line));
    Some(json!({ "title": title, "url": payload["compare"], "description": lines.join("\n") }))
}

fn commit_line(commit: &Value) -> String {
    let subject = shortened(text(&commit["message"]).lines().next().unwrap_or_default(), SUBJECT_MAX);
    let author = text(&commit["author"]["name"]);
    format!("[{:.7}]({}) {subject} - {author}", text(&commit["id"]), text(&commit["url"]))
}

/// The issue, pull request or discussion of an event, with its name.
fn topic(payload: &Value) -> Option<(String, &Value)> {
    let key = ["pull_request", "issue", "discussion"].into_iter().find(|key| payload[*key].is_object())?;
    let topic = &payload[key];
    // A comment on a pull request arrives as one on an issue.
    let kind = if key == "pull_request" || topic["pull_request"].is_object() { "pull request" } else { key };
    Some((format!("{kind} #{}: {}", topic["number"], text(&topic["title"])), topic))
}

fn state_change(action: &str, payload: &Value) -> Option<Value> {
    let (name, topic) = topic(payload)?;
    let verb = match action {
        "opened" | "created" => return Some(about(&format!("Opened {name}"), topic)),
        "closed" if topic["merged"] == true => "Merged",
        "closed" => "Closed",
        "reopened" => "Reopened",
        "answered" => "Answered",
        _ => return None,
    };
    Some(json!({ "title": format!("{verb} {name}"), "url": topic["html_url"] }))
}

fn comment(payload: &Value) -> Value {
    let comment = &payload["comment"];
    let commit = || format!("commit {:.7}", text(&comment["commit_id"]));
    about(&format!("Comment on {}", topic(payload).map_or_else(commit, |(name, _)| name)), comment)
}

fn review(payload: &Value) -> Value {
    let verb = match text(&payload["review"]["state"]) {
        "approved" => "Approved",
        "changes_requested" => "Requested changes to",
        _ => "Reviewed",
    };
    let name = topic(payload).map(|(name, _)| name).unwrap_or_default();
    about(&format!("{verb} {name}"), &payload["review"])
}

fn check(check: &Value, repository: &Value) -> Value {
    let name = text(check.get("name").unwrap_or(&check["app"]["name"]));
    let commit = text(&check["head_sha"]);
    let branch = check.get("check_suite").unwrap_or(check)["head_branch"].as_str().unwrap_or(commit);
    let commit_url = repository["html_url"].as_str().map(|url| format!("{url}/commit/{commit}"));

    let conclusion = text(&check["conclusion"]);
    let color = match conclusion {
        "success" => Some(GREEN),
        "failure" | "timed_out" => Some(RED),
        _ => None,
    };
    let url = check["html_url"].as_str().or(commit_url.as_deref());
    json!({ "title": format!("{name} on {branch}: {conclusion}"), "url": url, "color": color })
}
