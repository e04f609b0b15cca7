//! Generates route tables, and requests that spread evenly over their routes.
//!
//! No route is a catch-all, so a failed lookup is a 404, which fails the run. Names have a fixed width and all
//! routes share one pool, so the sides differ only in the size of the table.

/// The name and number of routes of our side and of the baseline.
pub(super) const SIDES: [(&str, usize); 2] = [("10,000 routes", MANY), ("10 routes", 10)];
const MANY: usize = 10_000;

/// The host pattern and path prefix of route `i`. There are four kinds, in equal shares.
fn route(i: usize) -> (String, Option<String>) {
    let prefix = Some(format!("/api/s{i:05}"));
    match i % 4 {
        0 => (format!("www.h{i:05}.test"), None),
        1 => (format!("*.w{i:05}.test"), None),
        // Hosts with 25 prefixes each, then one host with a quarter of all routes.
        2 => (format!("www.p{:05}.test", i / 100), prefix),
        _ => ("www.shared.test".to_owned(), prefix),
    }
}

/// The `[[balancer.route]]` sections of a table with `count` routes.
pub(super) fn configuration(count: usize) -> String {
    let section = |(host, prefix): (String, Option<String>)| {
        let prefix = prefix.map(|prefix| format!("path_prefix = \"{prefix}\"\n")).unwrap_or_default();
        format!("[[balancer.route]]\nhost = \"{host}\"\n{prefix}pool = \"origin\"\n")
    };
    (0..count).map(route).map(section).collect()
}

/// Hosts and paths. There are as many for a small table as for a large one, so that wrk does the same work.
pub(super) fn requests(count: usize) -> Vec<(String, String)> {
    let request = |i| (route(i).0.replace('*', "www"), format!("/api/s{i:05}/items"));
    (0..count).cycle().take(MANY).map(request).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn requests_have_one_length_and_reach_every_route() {
        for (_, count) in SIDES {
            assert_eq!((0..count).map(route).collect::<HashSet<_>>().len(), count);
            let requests = requests(count);
            assert_eq!(requests.iter().collect::<HashSet<_>>().len(), count);
            assert!(requests.iter().all(|(host, path)| (host.len(), path.len()) == (15, 17)));
        }
    }
}
