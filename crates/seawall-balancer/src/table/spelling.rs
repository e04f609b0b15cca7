//! Paths that a backend may read differently from the routes.

use seawall_proxy::Request;

use super::Table;

impl Table {
    /// Whether some backends would read the request's path as one that another route restricts differently. Servlet
    /// containers drop `;parameters`, Windows and WHATWG parsers read `\` as `/`, and in PCRE and Python `$` matches
    /// before a final newline.
    pub(crate) fn evades_rules(&self, route: usize, request: &Request, listener: &str) -> bool {
        let path = request.path();
        if !path.contains([';', '\\', '%']) {
            return false;
        }

        let with_slashes = replace_backslashes(path);
        let bare = remove_parameters(path);
        let one_line = path.strip_suffix("%0A").or(path.strip_suffix("%0a")).unwrap_or(path).to_owned();
        let readings =
            [remove_parameters(&with_slashes), replace_backslashes(&bare), with_slashes, bare, one_line];

        let own = &self.routes[route].config;
        readings
            .iter()
            .filter(|reading| *reading != path)
            .filter_map(|reading| self.find_path(request, || reading.as_str(), listener))
            .map(|other| &self.routes[other].config)
            .any(|other| other.is_restricted() && !other.has_same_restrictions(own))
    }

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
        {
            request.target = sent;
        }
        Some(route)
    }
}

fn replace_backslashes(path: &str) -> String {
    path.replace('\\', "/").replace("%5C", "/").replace("%5c", "/")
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
