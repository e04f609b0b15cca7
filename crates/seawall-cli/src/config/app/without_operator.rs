//! Takes the place of `expand` in a build without the operator, which refuses applications.

use toml::Table;

use crate::config::Config;
use crate::left_out;
use crate::up::System;

#[derive(Debug, Clone, Default)]
pub(crate) struct Expansion {
    /// Each as `KEY: advice`.
    pub(crate) problems: Vec<String>,
}

impl Expansion {
    pub(crate) fn with_users_keys(&self, problem: &str) -> String {
        problem.to_owned()
    }
}

pub(in crate::config) fn apply(config: &mut Config, _written: &Table) -> Expansion {
    let mut problems = Vec::new();
    if let Err(error) = left_out::require(&[System::Operator]) {
        problems.extend(config.app.keys().map(|name| format!("app.{name}: {error}")));
    }
    Expansion { problems }
}
