//! `cargo xtask tidy`: repository rules that the compiler cannot check, each a small function over the source
//! tree.
//!
//! Each rule has a test that shows it detects a violation. All problems are printed, so that they can be
//! fixed in one pass.

use crate::run::{self, Failure};
use metadata::Metadata;
use tree::{Problem, Tree};

mod bans;
mod conventions;
mod features;
mod layers;
mod metadata;
pub(crate) mod source;
mod systems;
pub(crate) mod tree;

type Rule = fn(&Tree) -> Vec<Problem>;
type GraphRule = fn(&Metadata) -> Vec<Problem>;

const RULES: &[Rule] = &[
    layers::edges,
    layers::owned_dependencies,
    layers::one_feature_list,
    layers::inherited,
    layers::flat,
    layers::names,
    bans::spawning,
    bans::clocks,
    bans::retry_loops,
    bans::ignored_tests,
    conventions::system_files,
    conventions::long_files,
    conventions::unfinished,
    conventions::machine_paths,
    conventions::registry_hosts,
    conventions::lock_sources,
    conventions::ci_script,
    conventions::readme_test_command,
    crate::docs::dead_links,
    crate::test::declarations::misplaced,
    crate::test::declarations::unchecked_programs,
    crate::docs::unlisted_pages,
    crate::report::render::out_of_date,
];

/// Rules about the dependency graph, as resolved by Cargo.
const GRAPH_RULES: &[GraphRule] = &[metadata::licences, metadata::banned, metadata::rust_version];

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    run::reject_arguments("tidy", args)?;
    let tree = Tree::read()?;
    let metadata = Metadata::read()?;
    let mut problems: Vec<Problem> = RULES.iter().flat_map(|rule| rule(&tree)).collect();
    problems.extend(GRAPH_RULES.iter().flat_map(|rule| rule(&metadata)));
    problems.extend(features::unified(&tree)?);
    problems.sort();
    for problem in &problems {
        println!("{problem}");
    }
    let rules = RULES.len() + GRAPH_RULES.len() + 1;
    println!("tidy: {rules} rules, {} files, {} problems", tree.len(), problems.len());
    if problems.is_empty() { Ok(()) } else { Err(Failure::new("tidy found problems")) }
}
