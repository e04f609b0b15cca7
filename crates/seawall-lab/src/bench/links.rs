//! Links benchmark: random redirects over thousands of links, against an nginx `map` of the same links.
//!
//! The `map` is the cheapest redirect available: a table in a web server's memory. It cannot add a link
//! without a reload and counts no clicks, so this benchmark shows what those features cost.

use std::collections::HashSet;

use super::comparison::{Comparison, ExpectedResponse, Side};
use super::wrk::Wrk;
use super::{InjectedFault, Options};
use crate::LabError;
use seawall_testkit::servers::nginx::{self, Role};
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::seawall::{Seawall, System};

/// Links in a full run: far more than fit in a CPU cache, but few enough to create in seconds.
const LINKS: usize = 20_000;
const LINKS_SMOKE: usize = 500;
/// Links each side must resolve correctly before measuring.
const SAMPLES: usize = 20;
/// The `Host` of every request: the default host of short links.
const HOST: &str = "links.localhost";

pub(super) async fn prepare(options: &Options, cores: Cores) -> Result<Comparison, LabError> {
    let count = if options.full { LINKS } else { LINKS_SMOKE };
    let urls: Vec<String> = (0..count).map(|i| format!("https://example.org/articles/{i}/read")).collect();
    let (ours, links) = if options.injects(InjectedFault::Itself) {
        let links: Vec<_> =
            urls.iter().enumerate().map(|(i, url)| (format!("/c{i:06}"), url.clone())).collect();
        (Side::new("second nginx map", nginx::start(Role::Map { links: &links }, cores.server).await?), links)
    } else {
        let seawall = Seawall::start(&options.setup(&[System::Links], &[], cores)).await?;
        let links = distinct(seawall.import(&urls).await?);
        (Side::new("seawall links", seawall.into_server()), links)
    };
    let baseline = Side::new("nginx map", nginx::start(Role::Map { links: &links }, cores.server).await?);
    let paths: Vec<String> = links.iter().map(|(path, _)| path.clone()).collect();
    let step = (links.len() / SAMPLES).max(1);
    Ok(Comparison {
        name: "links",
        operation: format!("a redirect of one of {} links, chosen at random", links.len()),
        notes: vec!["the target assumes per-link click counts; this build counts only total clicks"],
        ours,
        baseline,
        load: Wrk::new(HOST, &paths, cores.load)?,
        host: HOST,
        samples: links.iter().step_by(step).map(sample).collect(),
        shared_servers: Vec::new(),
    })
}

fn sample((path, url): &(String, String)) -> ExpectedResponse {
    ExpectedResponse { path: path.clone(), status: 302, location: Some(url.clone()), body: None }
}

/// Returns each link's path and URL. nginx matches paths case-insensitively but codes are case-sensitive, so
/// if two codes differ only in case (1 run in 400), one is dropped for both sides.
fn distinct(links: Vec<(String, String)>) -> Vec<(String, String)> {
    let mut seen = HashSet::new();
    links
        .into_iter()
        .filter(|(code, _)| seen.insert(code.to_ascii_lowercase()))
        .map(|(code, url)| (format!("/{code}"), url))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_codes_that_differ_only_in_case() {
        let links =
            ["aB7x3K", "q", "Ab7X3k"].map(|code| (code.to_owned(), "https://example.org/".to_owned()));
        let paths: Vec<_> = distinct(links.to_vec()).into_iter().map(|(path, _)| path).collect();
        assert_eq!(paths, ["/aB7x3K", "/q"]);
    }
}
