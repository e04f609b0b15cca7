//! The request script.
//!
//! A line is `METHOD PATH [BODY]`. In it `<3*ab>` stands for `ababab`, and `<name>` for a saved value. Indented lines
//! belong to the request above them:
//!
//! - `save NAME POINTER` keeps a value of the response body.
//! - `header NAME VALUE` adds a request header.
//! - `until TEXT` repeats the request until the response body contains TEXT.
//! - `differs NAME STATUS`: we respond with this other status, on purpose. NAME is a row in docs/registry/.
//! - `differs NAME POINTER…`: only these parts of the response differ; `*` is any one key.

use std::collections::HashMap;
use std::net::SocketAddr;

use seawall_testkit::http;
use seawall_testkit::wait::eventually;
use serde_json::Value;

use super::compare::normalize;

#[derive(Default)]
pub(super) struct Step {
    pub(super) line: usize,
    pub(super) request: String,
    saves: Vec<(String, String)>,
    headers: String,
    until: String,
    pub(super) differs: Vec<(String, Expected)>,
}

pub(super) enum Expected {
    Status(u16),
    At(Vec<String>),
}

pub(super) fn parse(script: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for (line, text) in
        (1..).zip(script.lines()).filter(|(_, text)| !text.is_empty() && !text.starts_with('#'))
    {
        if !text.starts_with(' ') {
            steps.push(Step { line, request: text.to_owned(), ..Step::default() });
            continue;
        }
        let (step, words) =
            (steps.last_mut().unwrap(), text.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
        if let Some(expected) = text.trim().strip_prefix("until ") {
            expected.clone_into(&mut step.until);
            continue;
        }
        let name = words[1].clone();
        match (words[0].as_str(), words[2].parse()) {
            ("save", _) => step.saves.push((name, words[2].clone())),
            ("header", _) => step.headers += &format!("{name}: {}\r\n", words[2..].join(" ")),
            ("differs", Ok(status)) => step.differs.push((name, Expected::Status(status))),
            ("differs", Err(_)) => step.differs.push((name, Expected::At(words[2..].to_vec()))),
            (other, _) => panic!("line {line}: unknown directive {other}"),
        }
    }
    steps
}

fn expand(request: &str, saved: &HashMap<String, String>) -> String {
    let piece = |piece: &str| {
        let (inside, rest) = piece.split_once('>')?;
        let repeated =
            || inside.split_once('*').and_then(|(count, text)| Some(text.repeat(count.parse().ok()?)));
        Some(saved.get(inside).cloned().or_else(repeated)? + rest)
    };
    let mut pieces = request.split('<');
    let first = pieces.next().unwrap().to_owned();
    pieces.fold(first, |all, next| all + &piece(next).unwrap_or_else(|| format!("<{next}")))
}

/// Sends every request and returns the normalized responses.
pub(super) async fn run(steps: &[Step], server: SocketAddr) -> Vec<Value> {
    let (mut saved, mut responses) = (HashMap::new(), Vec::new());
    for step in steps {
        let request = expand(&step.request, &saved);
        let mut parts = request.splitn(3, ' ');
        let (method, path, body) =
            (parts.next().unwrap(), parts.next().unwrap(), parts.next().unwrap_or_default());
        // HTTP/1.0, so that no response is chunked.
        let bytes = format!(
            "{method} {path} HTTP/1.0\r\nHost: localhost\r\n{}Content-Length: {}\r\n\r\n{body}",
            expand(&step.headers, &saved),
            body.len()
        );
        if !step.until.is_empty() {
            let has_text =
                async || http::send(server, bytes.as_bytes(), false).await.text().contains(&step.until);
            eventually(&format!("line {}: {}", step.line, step.until), has_text).await;
        }
        let response = http::send(server, bytes.as_bytes(), false).await;
        for (name, pointer) in &step.saves {
            let value = response.json().pointer(pointer).unwrap().to_string();
            saved.insert(name.clone(), value.trim_matches('"').to_owned());
        }
        responses.push(normalize(path, &response));
    }
    responses
}
