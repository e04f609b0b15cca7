//! Enforces the crate layers and manifest conventions.
//!
//! A crate may depend only on lower layers, so systems never import each other. Code that two of them need
//! moves down a layer, or they communicate over the network as they would between machines.

use toml::{Table, Value};

use super::systems;
use super::tree::{Problem, Tree, crate_of};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layer {
    /// Part of the product; depends on lower numbers only.
    Product(u8),
    /// A dev-dependency of any crate. It depends on no system, or every crate's tests would compile that system.
    TestSupport,
    /// Benchmarks and the simulator: may depend on everything, and nothing depends on them.
    Dev,
    /// Builds the rest, so depends on none of it.
    Build,
    /// Shared by the build tool and the test support, so it depends on nothing.
    Needs,
}

const TESTKIT: &str = "seawall-testkit";

/// The layer of the systems.
const SYSTEMS_LAYER: u8 = 3;

/// The crates that are not systems.
const LAYERS: &[(&str, Layer)] = &[
    ("seawall", Layer::Product(6)),
    ("seawall-cli", Layer::Product(5)),
    ("seawall-deploy", Layer::Product(4)),
    ("seawall-accounts", Layer::Product(2)),
    ("seawall-backup", Layer::Product(2)),
    ("seawall-media", Layer::Product(2)),
    ("seawall-cluster", Layer::Product(2)),
    ("seawall-consensus", Layer::Product(2)),
    ("seawall-dns", Layer::Product(2)),
    ("seawall-drill", Layer::Product(2)),
    ("seawall-rig", Layer::Product(2)),
    ("seawall-proxy", Layer::Product(2)),
    ("seawall-store", Layer::Product(1)),
    ("seawall-log", Layer::Product(1)),
    ("seawall-objects", Layer::Product(1)),
    ("seawall-outbox", Layer::Product(1)),
    ("seawall-page", Layer::Product(1)),
    ("seawall-resp", Layer::Product(1)),
    ("seawall-oidc", Layer::Product(1)),
    ("seawall-history", Layer::Product(1)),
    ("seawall-net", Layer::Product(1)),
    ("seawall-rank", Layer::Product(1)),
    ("seawall-input", Layer::Product(1)),
    ("seawall-policy", Layer::Product(0)),
    (TESTKIT, Layer::TestSupport),
    ("seawall-lab", Layer::Dev),
    ("seawall-sim", Layer::Dev),
    ("seawall-needs", Layer::Needs),
    ("xtask", Layer::Build),
];

/// Allowed dependencies within a layer. Storage uses net's tasks, files and metrics, the store re-exports the log,
/// object storage and the outbox, net re-exports RESP and the page shell,
/// single sign-on uses net's pages, and drills run on the rig.
const SAME_LAYER_EDGES: &[(&str, &str)] = &[
    ("seawall-store", "seawall-net"),
    ("seawall-store", "seawall-log"),
    ("seawall-store", "seawall-objects"),
    ("seawall-store", "seawall-outbox"),
    ("seawall-outbox", "seawall-net"),
    ("seawall-net", "seawall-page"),
    ("seawall-net", "seawall-resp"),
    ("seawall-log", "seawall-net"),
    ("seawall-objects", "seawall-net"),
    ("seawall-oidc", "seawall-net"),
    ("seawall-history", "seawall-net"),
    ("seawall-history", "seawall-store"),
    ("seawall-drill", "seawall-rig"),
];

/// Workspace or third-party crates that only certain crates may depend on: (name, allowed in, reason).
const RESERVED: &[(&str, &[&str], &str)] = &[
    (
        "seawall-consensus",
        &["seawall-registry", "seawall-sim"],
        "other crates get consensus through the registry",
    ),
    (
        "seawall-drill",
        &["seawall", "seawall-cli", "seawall-lab", "seawall-sim"],
        "its scenarios are slow to compile; tests use seawall-rig",
    ),
    ("rusqlite", &["seawall-store"], "SQL engines live in the store"),
    ("tokio-postgres", &["seawall-store"], "SQL engines live in the store"),
    ("deadpool-postgres", &["seawall-store"], "SQL engines live in the store"),
    ("redis", &["seawall-store"], "the shared cache is a layer of the store's cache"),
    ("object_store", &["seawall-objects"], "S3 is encapsulated in one crate"),
    ("openraft", &["seawall-consensus"], "Raft is encapsulated in one crate"),
];

/// Crate names that attract unrelated code.
const BANNED_NAMES: &[&str] = &["core", "common", "util", "utils", "types", "macros", "helpers", "shared"];

struct Dependency {
    name: String,
    dev: bool,
    value: Value,
}

/// Every crate must have a layer and depend only on lower ones.
pub(crate) fn edges(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (krate, manifest) in tree.manifests() {
        let Some(layer) = layer(krate, tree) else {
            let advice = "set package.metadata.system.stores-data, or add it to LAYERS in xtask";
            problems.push(problem(krate, format!("{krate} has no layer: {advice}")));
            continue;
        };
        for dependency in dependencies(manifest) {
            let Some(dependency_layer) = workspace_layer(&dependency.name, tree) else { continue };
            if let Err(reason) = allowed(krate, layer, &dependency, dependency_layer) {
                problems
                    .push(problem(krate, format!("{krate} may not depend on {}: {reason}", dependency.name)));
            }
        }
    }
    problems
}

fn allowed(
    krate: &str,
    layer: Layer,
    dependency: &Dependency,
    dependency_layer: Layer,
) -> Result<(), &'static str> {
    match (layer, dependency_layer) {
        (Layer::Build | Layer::TestSupport, Layer::Needs) => Ok(()),
        (_, Layer::Needs) => Err("tests declare their needs through seawall-testkit"),
        (Layer::Build | Layer::Needs, _) => Err("the build tool must not depend on the crates it builds"),
        (_, Layer::Build) => Err("it is the build tool"),
        (Layer::Dev, _) => Ok(()),
        (_, Layer::Dev) => Err("it depends on systems; tests use seawall-testkit"),
        (_, Layer::TestSupport) if dependency.dev => Ok(()),
        (_, Layer::TestSupport) => Err("it is for tests; use dev-dependencies"),
        (Layer::TestSupport, Layer::Product(lower)) if lower < SYSTEMS_LAYER => Ok(()),
        (Layer::TestSupport, Layer::Product(_)) => Err("every crate's tests would compile that system"),
        (Layer::Product(upper), Layer::Product(lower)) => {
            let is_exception = SAME_LAYER_EDGES.contains(&(krate, dependency.name.as_str()));
            if lower < upper || is_exception { Ok(()) } else { Err("a crate depends only downwards") }
        }
    }
}

/// Checks that reserved crates are used only where allowed.
pub(crate) fn owned_dependencies(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (krate, manifest) in tree.manifests() {
        for dependency in dependencies(manifest) {
            if let Some((name, allowed_in, reason)) =
                RESERVED.iter().find(|(name, ..)| *name == dependency.name)
                && !allowed_in.contains(&krate)
            {
                let message = format!("{name} is for {} only: {reason}", allowed_in.join(" and "));
                problems.push(problem(krate, message));
            }
        }
    }
    problems
}

/// Versions and features must be set in the root manifest, so that single-crate and workspace builds share
/// compiled dependencies.
pub(crate) fn one_feature_list(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (krate, manifest) in tree.manifests() {
        for Dependency { name, value, dev } in dependencies(manifest) {
            let from_root = value.get("workspace").and_then(Value::as_bool) == Some(true);
            // The root's entry for the test kit has no version, and a normal dependency needs one to be packaged.
            let is_exempt = name == TESTKIT && !dev;
            // A system has no features to unify, so a new one needs no entry in the root.
            let is_system = value.get("path").is_some() && systems::find(tree, &name).is_some();
            if !(from_root || is_exempt || is_system) || value.get("features").is_some() {
                let message = format!("{name}: version and features belong in [workspace.dependencies]");
                problems.push(problem(krate, message));
            }
        }
    }
    problems
}

/// Every crate must inherit the workspace's metadata and lints. Otherwise it has no lints, not even the one
/// that forbids unsafe code.
pub(crate) fn inherited(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (krate, manifest) in tree.manifests() {
        let table = parse(manifest);
        let package = table.get("package");
        let from_root =
            |value: Option<&Value>| value.and_then(|v| v.get("workspace")) == Some(&Value::Boolean(true));
        let mut missing = Vec::new();
        for key in ["version", "edition", "rust-version", "license"] {
            if !from_root(package.and_then(|package| package.get(key))) {
                missing.push(format!("{key}.workspace = true"));
            }
        }
        if !from_root(table.get("lints")) {
            missing.push("[lints] workspace = true".to_owned());
        }
        if !missing.is_empty() {
            let message = format!("lacks {}", missing.join(", "));
            problems.push(problem(krate, message));
        }
    }
    problems
}

/// Manifests must be at `crates/NAME/Cargo.toml`. Third-party clients used by tests and soaks, and the
/// fuzzer, are exempt, since they are outside the workspace.
pub(crate) fn flat(tree: &Tree) -> Vec<Problem> {
    let expected = |path: &str| {
        path == "Cargo.toml"
            || path == "fuzz/Cargo.toml"
            || path.contains("/tests/clients/")
            || crate_of(path).is_some_and(|name| path == format!("crates/{name}/Cargo.toml"))
    };
    tree.with_suffix("Cargo.toml")
        .filter(|(path, _)| path.rsplit('/').next() == Some("Cargo.toml") && !expected(path))
        .map(|(path, _)| Problem::in_file(path, "a crate must be directly under crates/"))
        .collect()
}

/// A crate's name must match its directory and describe its purpose.
pub(crate) fn names(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (directory, manifest) in tree.manifests() {
        let table = parse(manifest);
        let name =
            table.get("package").and_then(|p| p.get("name")).and_then(Value::as_str).unwrap_or_default();
        if name != directory {
            let message = format!("crate `{name}` does not match its directory crates/{directory}");
            problems.push(problem(directory, message));
        }
        if let Some(banned) = name.rsplit(['-', '_']).next().filter(|last| BANNED_NAMES.contains(last)) {
            problems.push(problem(directory, format!("`{banned}` is too generic for a crate name")));
        }
    }
    problems
}

fn problem(krate: &str, message: String) -> Problem {
    Problem::in_file(&format!("crates/{krate}/Cargo.toml"), message)
}

fn layer(krate: &str, tree: &Tree) -> Option<Layer> {
    let listed = LAYERS.iter().find(|(name, _)| *name == krate).map(|(_, layer)| *layer);
    listed.or_else(|| systems::find(tree, krate).map(|_| Layer::Product(SYSTEMS_LAYER)))
}

/// A workspace crate without a layer is reported for its own manifest. Here it gets the top layer, so that no
/// product crate may depend on it.
fn workspace_layer(name: &str, tree: &Tree) -> Option<Layer> {
    layer(name, tree)
        .or_else(|| tree.has(&format!("crates/{name}/Cargo.toml")).then_some(Layer::Product(u8::MAX)))
}

/// All dependencies of a manifest, including platform-specific and `cfg` ones.
fn dependencies(manifest: &str) -> Vec<Dependency> {
    let table = parse(manifest);
    let mut tables = vec![&table];
    if let Some(Value::Table(targets)) = table.get("target") {
        tables.extend(targets.values().filter_map(Value::as_table));
    }
    let mut all = Vec::new();
    for table in tables {
        for key in ["dependencies", "dev-dependencies", "build-dependencies"] {
            for (name, value) in table.get(key).and_then(Value::as_table).into_iter().flatten() {
                // `alias = { package = "real" }` counts as the real one.
                let name = value.get("package").and_then(Value::as_str).unwrap_or(name).to_owned();
                all.push(Dependency { name, dev: key == "dev-dependencies", value: value.clone() });
            }
        }
    }
    all
}

/// Cargo has already parsed the file, so the empty fallback is never used.
fn parse(manifest: &str) -> Table {
    manifest.parse().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "[package]\nname = \"seawall-links\"\nversion.workspace = true\nedition.workspace = true\nrust-version.workspace = true\nlicense.workspace = true\n[package.metadata.system]\nstores-data = true\n[dependencies]\nseawall-store.workspace = true\n[dev-dependencies]\nseawall-testkit.workspace = true\n[lints]\nworkspace = true\n";

    /// The layering problems of one crate with these dependencies.
    fn problems_for(krate: &str, dependencies: &str) -> Vec<String> {
        let kind = if matches!(krate, "seawall-links" | "seawall-registry") { systems::MANIFEST } else { "" };
        let path = format!("crates/{krate}/Cargo.toml");
        let manifest = format!("{kind}{dependencies}");
        let tree = Tree::from_files(&[
            ("crates/seawall-chat/Cargo.toml", systems::MANIFEST),
            ("crates/seawall-registry/Cargo.toml", systems::MANIFEST),
            (path.as_str(), manifest.as_str()),
        ]);
        [edges, owned_dependencies].iter().flat_map(|rule| rule(&tree)).map(|p| p.to_string()).collect()
    }

    #[test]
    fn conforming_crate_has_no_problems() {
        let tree = Tree::from_files(&[("crates/seawall-links/Cargo.toml", GOOD), ("Cargo.toml", "")]);
        for rule in [edges, owned_dependencies, one_feature_list, inherited, flat, names] {
            assert_eq!(rule(&tree), []);
        }
    }

    #[test]
    fn new_system_needs_no_entry_in_xtask_or_the_root() {
        for (manifest, is_accepted) in [(systems::MANIFEST, true), ("", false)] {
            let tree = Tree::from_files(&[
                ("crates/seawall-new/Cargo.toml", manifest),
                ("crates/seawall-cli/Cargo.toml", "[dependencies]\nseawall-new.path = '../seawall-new'\n"),
            ]);
            assert_eq!(edges(&tree).is_empty(), is_accepted);
            assert_eq!(one_feature_list(&tree).is_empty(), is_accepted);
        }
    }

    #[test]
    fn detects_system_depending_on_system() {
        let problems = problems_for("seawall-links", "[dependencies]\nseawall-registry.workspace = true\n");
        assert_eq!(problems.len(), 1);
        assert!(problems[0].contains("only downwards"), "{}", problems[0]);
    }

    #[test]
    fn detects_system_dev_depending_on_system() {
        let problems =
            problems_for("seawall-links", "[dev-dependencies]\nseawall-registry.workspace = true\n");
        assert_eq!(problems.len(), 1);
    }

    #[test]
    fn detects_dependency_behind_cfg_or_alias() {
        let hidden =
            "[target.'cfg(unix)'.dependencies]\nx = { package = \"seawall-proxy\", workspace = true }\n";
        assert_eq!(problems_for("seawall-policy", hidden).len(), 1);
    }

    #[test]
    fn store_may_depend_on_net_but_not_reverse() {
        assert!(problems_for("seawall-store", "[dependencies]\nseawall-net.workspace = true\n").is_empty());
        assert_eq!(problems_for("seawall-net", "[dependencies]\nseawall-store.workspace = true\n").len(), 1);
    }

    #[test]
    fn lab_has_no_dependents_and_xtask_no_dependencies() {
        assert_eq!(problems_for("seawall-links", "[dependencies]\nseawall-lab.workspace = true\n").len(), 1);
        assert_eq!(problems_for("xtask", "[dependencies]\nseawall-policy.workspace = true\n").len(), 1);
    }

    #[test]
    fn testkit_is_dev_only_and_imports_no_system() {
        for (krate, table, dependency, problems) in [
            ("seawall-store", "dev-dependencies", TESTKIT, 0),
            ("seawall-store", "dependencies", TESTKIT, 1),
            ("seawall-store", "dev-dependencies", "seawall-lab", 1),
            (TESTKIT, "dependencies", "seawall-rig", 0),
            (TESTKIT, "dependencies", "seawall-drill", 1),
            (TESTKIT, "dependencies", "seawall-needs", 0),
            ("seawall-store", "dependencies", "seawall-needs", 1),
            (TESTKIT, "dependencies", "seawall-chat", 1),
        ] {
            let manifest = format!("[{table}]\n{dependency}.workspace = true\n");
            assert_eq!(problems_for(krate, &manifest).len(), problems, "{krate}: {manifest}");
        }
    }

    #[test]
    fn only_registry_and_sim_may_use_consensus() {
        let line = "[dependencies]\nseawall-consensus.workspace = true\n";
        assert!(
            problems_for("seawall-registry", line).is_empty() && problems_for("seawall-sim", line).is_empty()
        );
        assert_eq!(problems_for("seawall", line).len(), 1);
    }

    #[test]
    fn detects_sql_engine_outside_store() {
        let line = "[dev-dependencies]\nrusqlite.workspace = true\n";
        assert!(problems_for("seawall-store", line).is_empty());
        assert_eq!(problems_for("seawall-links", line).len(), 1);
    }

    #[test]
    fn detects_unlayered_crate_and_its_dependents() {
        let tree = Tree::from_files(&[
            ("crates/seawall-new/Cargo.toml", ""),
            ("crates/seawall/Cargo.toml", "[dependencies]\nseawall-new.workspace = true\n"),
        ]);
        assert_eq!(edges(&tree).len(), 2);
    }

    #[test]
    fn detects_crate_local_version_or_features() {
        for own in ["bytes = \"1\"", "bytes = { workspace = true, features = [\"serde\"] }"] {
            let manifest = format!("[dependencies]\n{own}\n");
            let tree = Tree::from_files(&[("crates/a/Cargo.toml", &manifest)]);
            assert_eq!(one_feature_list(&tree).len(), 1, "{own}");
        }
    }

    #[test]
    fn detects_crate_without_workspace_lints() {
        let manifest = GOOD.replace("[lints]\nworkspace = true\n", "");
        let problems = inherited(&Tree::from_files(&[("crates/seawall-links/Cargo.toml", &manifest)]));
        assert_eq!(problems.len(), 1);
        assert!(problems[0].to_string().contains("lacks [lints]"));
    }

    #[test]
    fn detects_nested_or_misplaced_crate() {
        let tree = Tree::from_files(&[("crates/a/fuzz/Cargo.toml", ""), ("tools/Cargo.toml", "")]);
        assert_eq!(flat(&tree).len(), 2);
    }

    #[test]
    fn detects_mismatched_or_generic_crate_name() {
        let manifest = "[package]\nname = \"seawall-core\"\n";
        assert_eq!(names(&Tree::from_files(&[("crates/seawall-links/Cargo.toml", manifest)])).len(), 2);
        assert_eq!(names(&Tree::from_files(&[("crates/seawall-core/Cargo.toml", manifest)])).len(), 1);
    }
}
