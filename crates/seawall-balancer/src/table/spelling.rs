//! Paths that a backend may read differently from the routes.

use seawall_proxy::Request;
use seawall_proxy::path::Ambiguous;

use super::Table;

/// Each reading of a path costs route lookups.
const READINGS_MAX: usize = 16;

impl Table {
    /// Finds the route of a request whose dot segments have been resolved. Puts the target back as it was `sent` if
    /// the route preserves paths and would match whether or not its backend resolves them.
    #[cold]
    pub(crate) fn find_and_restore(
        &self,
        request: &mut Request,
        sent: String,
        listener: &str,
    ) -> Option<usize> {
        let route = self.find(request, listener)?;
        let path = sent.split('?').next().unwrap_or_default();
        if self.routes[route].config.preserves_path()
            && has_one_resolution(path)
            && self.find_path(request, || path, listener) == Some(route)
            && self.aliases(route, request, listener).is_ok_and(|aliases| aliases.is_empty())
        {
            request.target = sent;
        }
        Some(route)
    }
}

/// The other paths that backends may parse `path` as.
pub(super) fn readings(path: &str) -> Result<Vec<String>, Ambiguous> {
    const STEPS: [fn(&str) -> String; 7] = [
        // Node's `new URL(request.url, base)`.
        remove_authority,
        // Windows and WHATWG URL parsers.
        replace_backslashes,
        // A rewrite with groups, or a further proxy.
        |path| replace_escape(path, "%3B", ";"),
        // Servlet containers.
        remove_parameters,
        replace_backslashes,
        // Routers that split a path before they decode it.
        |path| replace_escape(path, "%2F", "%252F"),
        // In PCRE and Python, `$` matches before a final newline.
        |path| path.strip_suffix("%0A").or(path.strip_suffix("%0a")).unwrap_or(path).to_owned(),
    ];

    if !path.contains([';', '\\', '%']) && !path.starts_with("//") {
        return Ok(Vec::new());
    }
    let mut readings = vec![path.to_owned()];
    for step in STEPS {
        for earlier in 0..readings.len() {
            let reading = step(&readings[earlier]);
            if !readings.contains(&reading) {
                readings.push(reading);
            }
        }
        if readings.len() > READINGS_MAX {
            return Err(Ambiguous);
        }
    }
    Ok(readings.split_off(1))
}

fn replace_escape(path: &str, escape: &str, with: &str) -> String {
    path.replace(escape, with).replace(&escape.to_ascii_lowercase(), with)
}

fn remove_authority(path: &str) -> String {
    const SLASHES: [char; 2] = ['/', '\\'];

    let rest = path.trim_start_matches(SLASHES);
    if path.len() - rest.len() < 2 {
        return path.to_owned();
    }
    let (_, rest) = rest.split_once(SLASHES).unwrap_or_default();
    format!("/{rest}")
}

fn replace_backslashes(path: &str) -> String {
    replace_escape(path, "%5C", "/").replace('\\', "/")
}

fn remove_parameters(path: &str) -> String {
    let segments = path.split('/').filter_map(|segment| segment.split(';').next());
    segments.collect::<Vec<_>>().join("/")
}

/// Whether all backends that resolve dot segments get the same result, without leaving their root.
fn has_one_resolution(path: &str) -> bool {
    let depth = path.split('/').skip(1).try_fold(0_usize, |depth, segment| match segment {
        "." => Some(depth),
        ".." => depth.checked_sub(1),
        _ => Some(depth + 1),
    });
    let lower = path.to_ascii_lowercase();
    depth.is_some() && !["//", "\\", ";", "%0a", "%2e", "%2f", "%5c"].iter().any(|text| lower.contains(text))
}
