//! Normalises request paths as Go's HTTP server does for Consul.

use http::StatusCode;

/// `path` without empty, `.` and `..` segments. `None` if that changes nothing, or leaves `/v1/`.
pub(super) fn normalized(path: &str) -> Option<String> {
    if path == "/v1/kv" {
        return Some("/v1/kv/".to_owned());
    }
    if !path.contains("//") && !path.contains("/.") {
        return None;
    }

    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            name => segments.push(name),
        }
    }
    let end = if path.ends_with('/') { "/" } else { "" };
    let normal = format!("/{}{end}", segments.join("/"));
    (normal != path && normal.starts_with("/v1/")).then_some(normal)
}

/// Whether a read has found nothing for its caller. An agent gets the 301 from its servers.
pub(super) fn is_miss(status: StatusCode) -> bool {
    matches!(status, StatusCode::NOT_FOUND | StatusCode::FORBIDDEN | StatusCode::MOVED_PERMANENTLY)
}
