//! Validates what only `[app.NAME]` knows. The operator and the balancer validate the keys that it expands to.

use std::collections::{BTreeMap, BTreeSet};

use seawall_net::access::SYSTEMS;
use seawall_net::systems;

use super::{App, url_variable, workload};

/// Leaves room in a DNS label for the prefix of its listener's name.
const NAME_LEN_MAX: usize = 48;
/// Seawall's other services, its scrape job, and the subcommand of `seawall apps`.
const RESERVED: [&str; 4] = ["agent", "consul", "seawall", "stop"];

/// Why an application cannot have this name, with the fix.
pub(crate) fn name_problem(name: &str) -> Option<&'static str> {
    let is_word = name.len() <= NAME_LEN_MAX
        && name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_word {
        return Some("use a name of at most 48 letters, digits, '-' and '_' that starts with a letter");
    }

    let lower = name.to_ascii_lowercase();
    let name = lower.as_str();
    let is_reserved =
        SYSTEMS.contains(&name) || RESERVED.contains(&name) || systems::of_service(name).is_some();
    is_reserved.then_some("Seawall uses this name itself; choose another")
}

/// Returns each problem as `KEY: advice`, with the key relative to the application's section.
pub(super) fn problems(app: &App, all: &BTreeMap<String, App>) -> Vec<String> {
    let mut problems = workload::problems(app);
    for (key, is_set) in [
        ("host", !app.host.is_empty()),
        ("port", app.port.is_some()),
        ("metrics", app.metrics.is_some()),
        ("availability", app.availability.is_some()),
    ] {
        if app.worker && is_set {
            problems.push(format!("{key}: a worker has no port; remove this key, or worker"));
        }
    }

    if app.host.iter().any(|host| matches!(host.as_str(), "0.0.0.0" | "::" | "[::]")) {
        let advice =
            "use the name in the site's URL, or \"*\" for any; the address to listen on is balancer.listen";
        problems.push(format!("host: {advice}"));
    }

    let mut variables = BTreeSet::new();
    for name in &app.calls {
        match all.get(name) {
            None => problems.push(format!("calls: there is no [app.{name}]; add it, or put its URL in env")),
            Some(callee) if callee.worker => {
                problems.push(format!("calls: {name} is a worker, which has no port; remove it"));
            }
            Some(_) => {}
        }

        if !variables.insert(url_variable(name)) {
            problems.push(format!("calls: two entries set {}; remove or rename one", url_variable(name)));
        }
    }
    problems
}

/// Not a problem, because some programs expand their arguments themselves. An argument with a space may be a script.
pub(super) fn warning(app: &App) -> Option<&'static str> {
    let mut words = app.command.iter().filter(|word| !word.contains(char::is_whitespace));
    words
        .any(|word| has_address_variable(word))
        .then_some("command: no shell expands $HOST or $PORT here; write {host} or {port}")
}

fn has_address_variable(word: &str) -> bool {
    ["$HOST", "${HOST", "$PORT", "${PORT"].into_iter().any(|variable| word.contains(variable))
}
