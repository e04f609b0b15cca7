//! The variables that have one value at the start of all of a site's requests.

use super::directive::Directive;
use super::pattern;
use super::routes::Site;
use super::variables::{Target, Variables};

/// The starts of nginx's own variables that `set` can change.
const BUILT_IN: [&str; 7] =
    ["arg", "http_", "cookie_", "sent_", "upstream_http_", "upstream_cookie_", "limit_rate"];

pub(super) fn variables(site: &Site<'_>) -> Variables {
    let mut base = Variables::new(Target::starting_with("/"));
    base.set("server_name", Some(site.server.primary_name.clone()));
    base.set("https", Some(if site.is_https() { "on" } else { "" }.to_owned()));
    // The balancer accepts no early data.
    base.set("ssl_early_data", Some(String::new()));

    let mut variables = base.clone();
    for name in empty_until_set(site) {
        variables.set(&name, Some(String::new()));
    }

    // nginx evaluates a map at its first use, so it is given only the variables that cannot change before then.
    for map in site.context.block.block.iter().filter(|child| child.name == "map") {
        if let Some(value) = mapped(site, map, base.clone()) {
            map.is_read.set(true);
            variables.set(map.arg(1), Some(value));
        }
    }
    variables
}

/// The variables that nothing but `set` defines.
fn empty_until_set(site: &Site<'_>) -> Vec<String> {
    let own = site.server.root.scope.block.descendants();
    let shared = site.context.block.block.iter().filter(|child| child.name != "server");
    let shared = shared.flat_map(|child| std::iter::once(child).chain(&child.block));

    // Such as the name of a `geo`, or of a group in a regular expression.
    let others: Vec<String> = shared
        .flat_map(|directive| std::iter::once(&directive.name).chain(&directive.args))
        .chain(own.iter().flat_map(|directive| &directive.args).filter(|arg| arg.contains("(?")))
        .map(|word| word.to_ascii_lowercase())
        .collect();
    let is_defined = |name: &str| {
        BUILT_IN.iter().any(|start| name.starts_with(*start)) || {
            let group = format!("<{name}>");
            others.iter().any(|word| word.strip_prefix('$') == Some(name) || word.contains(&group))
        }
    };

    own.iter()
        .filter(|directive| directive.name == "set")
        .map(|set| set.arg(0).trim_start_matches('$').to_ascii_lowercase())
        .filter(|name| !is_defined(name))
        .collect()
}

/// `None` if the entry depends on the request.
fn mapped(site: &Site<'_>, map: &Directive, mut variables: Variables) -> Option<String> {
    let key = site.fill_in(&variables.expand(map.arg(0)).ok()?);
    let has_other_keys = map.block.iter().any(|entry| matches!(entry.name.as_str(), "hostnames" | "include"));
    if key.contains('{') || has_other_keys {
        return None;
    }

    let is_equal = |entry: &&Directive| entry.name.trim_start_matches('\\').eq_ignore_ascii_case(&key);
    if let Some(entry) = map.block.iter().find(is_equal) {
        return variables.expand(entry.arg(0)).ok();
    }

    for entry in map.block.iter().filter(|_| !key.is_empty()) {
        let Some(source) = entry.name.strip_prefix('~') else { continue };
        let regex = pattern::translate(source.trim_start_matches('*'), source.starts_with('*'))?;
        if variables.capture(&regex, &key) {
            return variables.expand(entry.arg(0)).ok();
        }
    }

    let default = map.block.iter().find(|entry| entry.name == "default");
    variables.expand(default.map_or("", |entry| entry.arg(0))).ok()
}
