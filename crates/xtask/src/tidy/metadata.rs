//! Dependency checks based on `cargo metadata`: licences, banned crates and the minimum Rust version.
//! cargo-deny checks more, but needs a database from the network.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::tree::Problem;
use crate::run::{self, Failure};

/// Allowed licences: no copyleft, not even file-level. `A OR B` passes if either is listed, `A AND B` if both
/// are.
const LICENCES: &[&str] = &[
    "0BSD",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CC0-1.0",
    "CDLA-Permissive-2.0",
    // Permissive. It asks for a line in the documentation, which docs/reference/files.md has.
    "IJG",
    "ISC",
    "MIT",
    "Unicode-3.0",
    "Unicode-DFS-2016",
    "Zlib",
];

/// Crates banned from the whole dependency graph, and why. `name*` covers `name` and `name-…`.
const BANNED: &[(&str, &str)] = &[
    ("pingora*", "the data path is implemented in this project"),
    ("sozu*", "AGPL"),
    ("rocksdb", "data is stored in SQL engines that users can inspect"),
    ("librocksdb-sys", "data is stored in SQL engines that users can inspect"),
    ("sled", "data is stored in SQL engines that users can inspect"),
    ("monoio*", "one runtime, tokio"),
    ("io-uring", "forbidden in many containers"),
    ("tokio-uring", "forbidden in many containers"),
    ("sqlx*", "writes are plain data, never closures"),
];

/// Like [`BANNED`], but these may be a baseline in the lab or an indirect dependency.
const BANNED_DIRECTLY: &[(&str, &str)] = &[
    ("moka", "quick_cache on hot paths"),
    ("tokio-tungstenite", "the server has its own RFC 6455"),
    ("tonic*", "h2 carries gRPC"),
    ("failsafe", "benchmark baseline only"),
    ("recloser", "benchmark baseline only"),
    ("tower-resilience*", "benchmark baseline only"),
    ("governor", "benchmark baseline only"),
];

/// Banned in servers, but allowed as an independent implementation in tests and client code.
const CLIENT_ONLY: &[&str] = &["tokio-tungstenite"];

/// Crates that act as clients.
const CLIENTS: &[&str] = &["seawall-cli", "seawall-drill", LAB];

/// The crate that may depend on benchmark baselines.
const LAB: &str = "seawall-lab";

#[derive(Debug, Deserialize)]
pub(crate) struct Metadata {
    packages: Vec<Package>,
    workspace_members: BTreeSet<String>,
}

#[derive(Debug, Deserialize)]
struct Package {
    id: String,
    name: String,
    version: String,
    license: Option<String>,
    rust_version: Option<String>,
    dependencies: Vec<Dependency>,
}

#[derive(Debug, Deserialize)]
struct Dependency {
    name: String,
    /// `dev` or `build`; `None` for a normal dependency.
    kind: Option<String>,
}

impl Dependency {
    fn is_allowed_client_use(&self, package: &str) -> bool {
        let is_client = self.kind.as_deref() == Some("dev") || CLIENTS.contains(&package);
        is_client && CLIENT_ONLY.contains(&self.name.as_str())
    }
}

impl Metadata {
    /// Reads the graph for Linux only, like the product. Other platforms' dependencies are never compiled.
    pub(crate) fn read() -> Result<Metadata, Failure> {
        let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
        let args = ["metadata", "--locked", "--format-version", "1", "--filter-platform", &platform];
        let text = run::capture(&mut run::cargo(args))?;
        serde_json::from_str(&text).map_err(|e| Failure::new(format!("cargo metadata: {e}")))
    }

    fn members(&self) -> impl Iterator<Item = &Package> {
        self.packages.iter().filter(|package| self.workspace_members.contains(&package.id))
    }

    fn third_party(&self) -> impl Iterator<Item = &Package> {
        self.packages.iter().filter(|package| !self.workspace_members.contains(&package.id))
    }
}

impl Package {
    fn problem(&self, message: String) -> Problem {
        Problem::in_file(&format!("{} {}", self.name, self.version), message)
    }
}

pub(crate) fn licences(metadata: &Metadata) -> Vec<Problem> {
    let mut problems = Vec::new();
    for package in &metadata.packages {
        match package.license.as_deref() {
            None => problems.push(package.problem("declares no licence".to_owned())),
            Some(licence) if !is_allowed_licence(licence) => {
                problems.push(package.problem(format!("licence `{licence}` is not allowed")));
            }
            Some(_) => (),
        }
    }
    problems
}

/// Reports banned crates: some anywhere in the graph, others only as direct dependencies.
pub(crate) fn banned(metadata: &Metadata) -> Vec<Problem> {
    let mut problems = Vec::new();
    for package in metadata.third_party() {
        if let Some(reason) = ban_reason(BANNED, &package.name) {
            problems.push(package.problem(format!("banned crate: {reason}")));
        }
    }
    for package in metadata.members().filter(|package| package.name != LAB) {
        for Dependency { name, .. } in
            package.dependencies.iter().filter(|dependency| !dependency.is_allowed_client_use(&package.name))
        {
            if let Some(reason) = ban_reason(BANNED_DIRECTLY, name) {
                problems.push(package.problem(format!("depends on banned crate {name}: {reason}")));
            }
        }
    }
    problems
}

fn ban_reason(bans: &[(&str, &'static str)], name: &str) -> Option<&'static str> {
    let covers = |pattern: &str| {
        let rest = name.strip_prefix(pattern.trim_end_matches('*'));
        rest.is_some_and(|rest| rest.is_empty() || pattern.ends_with('*') && rest.starts_with('-'))
    };
    bans.iter().find(|(pattern, _)| covers(pattern)).map(|(_, reason)| *reason)
}

/// No dependency may require a newer Rust than our `rust-version`, which would then not build.
pub(crate) fn rust_version(metadata: &Metadata) -> Vec<Problem> {
    let newest = metadata
        .third_party()
        .filter_map(|package| Some((version(package.rust_version.as_deref()?), package)))
        .max_by_key(|(version, _)| *version);
    let Some((needed, package)) = newest else { return Vec::new() };
    let stated = metadata.members().filter_map(|package| package.rust_version.as_deref());
    let wrong: BTreeSet<_> = stated.filter(|stated| version(stated) < needed).collect();
    let problem = |stated: &str| {
        let required = package.rust_version.as_deref().unwrap_or_default();
        let message =
            format!("rust-version is {stated}, but {} {} requires {required}", package.name, package.version);
        Problem::in_file("Cargo.toml", message)
    };
    wrong.into_iter().map(problem).collect()
}

/// `1.89` and `1.89.0` are the same.
fn version(text: &str) -> [u32; 3] {
    let mut parts = text.split('.').map(|part| part.parse().unwrap_or(0));
    std::array::from_fn(|_| parts.next().unwrap_or(0))
}

/// Evaluates an SPDX expression against the allowed licences.
fn is_allowed_licence(expression: &str) -> bool {
    // The old form `MIT/Apache-2.0` means OR.
    let spaced = expression.replace('/', " OR ").replace('(', " ( ").replace(')', " ) ");
    let words: Vec<&str> = spaced.split_whitespace().collect();
    let mut rest = words.as_slice();
    any_of(&mut rest) && rest.is_empty()
}

fn any_of(rest: &mut &[&str]) -> bool {
    let mut ok = all_of(rest);
    while let ["OR", tail @ ..] = *rest {
        *rest = tail;
        // Do not short-circuit: the right-hand side must be consumed.
        ok |= all_of(rest);
    }
    ok
}

fn all_of(rest: &mut &[&str]) -> bool {
    let mut ok = term(rest);
    while let ["AND", tail @ ..] = *rest {
        *rest = tail;
        ok &= term(rest);
    }
    ok
}

fn term(rest: &mut &[&str]) -> bool {
    match *rest {
        ["(", tail @ ..] => {
            *rest = tail;
            let ok = any_of(rest);
            let closed = rest.first() == Some(&")");
            *rest = rest.get(1..).unwrap_or_default();
            ok && closed
        }
        [name, "WITH", exception, tail @ ..] => {
            *rest = tail;
            LICENCES.contains(&format!("{name} WITH {exception}").as_str())
        }
        [name, tail @ ..] => {
            *rest = tail;
            LICENCES.contains(name)
        }
        [] => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, licence: Option<&str>, rust: Option<&str>, dependencies: &[&str]) -> Package {
        Package {
            id: name.to_owned(),
            name: name.to_owned(),
            version: "1.0.0".to_owned(),
            license: licence.map(str::to_owned),
            rust_version: rust.map(str::to_owned),
            dependencies: dependencies
                .iter()
                .map(|name| Dependency { name: (*name).to_owned(), kind: None })
                .collect(),
        }
    }

    /// A graph of one workspace crate and one third-party crate.
    fn metadata_with(ours: Package, other: Package) -> Metadata {
        Metadata { workspace_members: BTreeSet::from([ours.id.clone()]), packages: vec![ours, other] }
    }

    fn ours(dependencies: &[&str]) -> Package {
        package("seawall-net", Some("Apache-2.0 OR MIT"), Some("1.89"), dependencies)
    }

    #[test]
    fn evaluates_spdx_licence_expressions() {
        for good in [
            "MIT",
            "MIT/Apache-2.0",
            "Unlicense OR MIT",
            "GPL-3.0-only OR (MIT AND BSD-3-Clause)",
            "Apache-2.0 WITH LLVM-exception OR Apache-2.0 OR MIT",
            "(MIT OR Apache-2.0) AND Unicode-3.0",
        ] {
            assert!(is_allowed_licence(good), "{good}");
        }
        for bad in ["GPL-3.0-only", "MIT AND MPL-2.0", "AGPL-3.0", "Unlicense", "MIT AND (", "", "MIT MIT"] {
            assert!(!is_allowed_licence(bad), "{bad}");
        }
    }

    #[test]
    fn detects_copyleft_and_missing_licences() {
        for licence in [Some("MPL-2.0"), None] {
            let problems = licences(&metadata_with(ours(&[]), package("x", licence, None, &[])));
            assert_eq!(problems.len(), 1);
        }
    }

    #[test]
    fn detects_banned_crate_at_any_depth() {
        for name in ["pingora-core", "sqlx", "sled"] {
            let metadata = metadata_with(ours(&[]), package(name, Some("MIT"), None, &[]));
            assert_eq!(banned(&metadata).len(), 1, "{name}");
        }
        assert_eq!(banned(&metadata_with(ours(&[]), package("sledgehammer", Some("MIT"), None, &[]))), []);
    }

    #[test]
    fn only_lab_may_depend_on_baselines() {
        let governor = || package("governor", Some("MIT"), None, &[]);
        assert_eq!(banned(&metadata_with(ours(&["governor"]), governor())).len(), 1);
        let lab = package(LAB, Some("MIT"), Some("1.89"), &["governor"]);
        assert_eq!(banned(&metadata_with(lab, governor())), []);
    }

    #[test]
    fn client_only_crates_are_limited_to_tests_and_clients() {
        let problem_count = |ours: &str, name: &str, kind: Option<&str>| {
            let mut ours = package(ours, None, None, &[name]);
            ours.dependencies[0].kind = kind.map(str::to_owned);
            banned(&metadata_with(ours, package(name, Some("MIT"), None, &[]))).len()
        };
        assert_eq!(problem_count("seawall-net", "tokio-tungstenite", Some("dev")), 0);
        assert_eq!(problem_count("seawall-net", "tokio-tungstenite", None), 1);
        assert_eq!(problem_count("seawall-drill", "tokio-tungstenite", None), 0);
        assert_eq!(problem_count("seawall-net", "governor", Some("dev")), 1);
    }

    #[test]
    fn dependency_may_not_require_newer_rust() {
        let check = |required| {
            rust_version(&metadata_with(ours(&[]), package("x", Some("MIT"), Some(required), &[]))).len()
        };
        assert_eq!((check("1.89.0"), check("1.100"), check("1.70")), (0, 1, 0));
    }
}
