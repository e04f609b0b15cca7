//! Resolves policy names in the systems' configuration sections.
//!
//! `[balancer.retry]` defines a policy inline; `[balancer] retry = "mine"` refers to the file's
//! `[policy.retry.mine]` or to a preset. Each name is expanded to its keys before the section is
//! deserialized, so systems never see names.

use std::path::Path;

use seawall_cluster::descriptor::SystemConfig;
use seawall_policy::file::{self, Loaded};
use toml::{Table, Value};

use crate::exit::Failure;

/// The configuration keys that hold a policy, each with the policy's kind.
pub(crate) fn policy_keys() -> impl Iterator<Item = (&'static str, &'static str)> {
    let of_balancer = seawall_balancer::Config::policy_keys().iter();
    let of_sharded = super::definitions().into_iter().flat_map(|system| system.policy_keys);
    of_balancer.chain(of_sharded).chain(super::Operator::policy_keys()).copied()
}

/// Policy keys inside arrays of tables, as (array, key, kind).
const POLICY_KEYS_IN_ARRAYS: [(&str, &str, &str); 2] =
    [("balancer.route", "bulkhead", "bulkhead"), ("balancer.route", "rate", "rate")];

/// Policy keys of each `[balancer.pool.NAME]`, with their kinds.
const POLICY_KEYS_IN_POOLS: [(&str, &str); 7] = [
    ("breaker", "breaker"),
    ("retry", "retry"),
    ("retry_connect", "retry"),
    ("retry_timeout", "retry"),
    ("retry_budget", "budget"),
    ("hedge", "hedge"),
    ("adaptive", "adaptive"),
];

/// The top-level tables that define policies. `ladder` is the older spelling of `degradation`.
pub(crate) const SECTIONS: [&str; 3] = ["policy", "degradation", "ladder"];

/// Reads a file that contains only policies.
///
/// # Errors
/// All problems in the file, each with its line number.
pub(crate) fn read(path: &Path) -> Result<Loaded, Failure> {
    let text = crate::input::read_to_string(path)
        .map_err(|e| Failure::Config(vec![format!("cannot read {}: {e}", path.display())]))?;
    file::parse(&text, &path.display().to_string())
        .map_err(|problems| Failure::Config(format_problems(&problems)))
}

/// Formats each problem as one line.
pub(super) fn format_problems(problems: &[file::Problem]) -> Vec<String> {
    problems.iter().map(ToString::to_string).collect()
}

/// Reports inline degradation policies that have both `level` and its older spelling `rung`.
pub(super) fn duplicate_levels(table: &Table) -> Vec<String> {
    let has_both = |key: &str| {
        let policy = key.split('.').try_fold(table, |current, part| current.get(part)?.as_table());
        policy.is_some_and(|policy| policy.contains_key("level") && policy.contains_key("rung"))
    };
    let keys = policy_keys().filter(|(key, kind)| *kind == "degradation" && has_both(key));
    keys.map(|(key, _)| format!("{key}.rung: this is the older spelling of `level`; keep only one of them"))
        .collect()
}

/// Expands each policy name to the policy's keys. Unknown names are removed and returned as problems.
/// `defined` holds the file's raw policies, so that an invalid policy is not also reported as unknown.
pub(super) fn resolve(table: &mut Table, policies: &file::Set, defined: &Table) -> Vec<String> {
    let mut problems = Vec::new();
    for (key, kind) in policy_keys() {
        if let Some((section, field)) = key.rsplit_once('.')
            && let Some(section) = find_mut(table, section)
        {
            problems.extend(resolve_one(section, field, key, kind, policies, defined));
        }
        // Levels are serialized as `rung`, so only that key replaces those of a default or a named policy.
        if kind == "degradation"
            && let Some(policy) = find_mut(table, key)
            && let Some(levels) = policy.remove("level")
        {
            policy.insert("rung".to_owned(), levels);
        }
    }
    for (list, field, kind) in POLICY_KEYS_IN_ARRAYS {
        let Some((section, name)) = list.rsplit_once('.') else { continue };
        let found = find_mut(table, section).and_then(|section| section.get_mut(name)?.as_array_mut());
        for (i, item) in found.into_iter().flatten().enumerate() {
            if let Some(item) = item.as_table_mut() {
                let key = format!("{list}[{i}].{field}");
                problems.extend(resolve_one(item, field, &key, kind, policies, defined));
            }
        }
    }
    for (name, pool) in find_mut(table, "balancer.pool").into_iter().flatten() {
        let Some(pool) = pool.as_table_mut() else { continue };
        for (field, kind) in POLICY_KEYS_IN_POOLS {
            let key = format!("balancer.pool.{name}.{field}");
            problems.extend(resolve_one(pool, field, &key, kind, policies, defined));
        }
    }
    for section in ["operator.scaling.group", "app"] {
        for (name, group) in find_mut(table, section).into_iter().flatten() {
            let Some(group) = group.as_table_mut() else { continue };
            let key = format!("{section}.{name}.policy");
            problems.extend(resolve_one(group, "policy", &key, "autoscale", policies, defined));
        }
    }
    problems
}

/// Expands the name at `section[field]`. `key` is the full path, for the error message.
fn resolve_one(
    section: &mut Table,
    field: &str,
    key: &str,
    kind: &str,
    policies: &file::Set,
    defined: &Table,
) -> Option<String> {
    let name = section.get(field)?.as_str()?.to_owned();
    if let Some(policy) = policies.entry(kind, &name) {
        section.insert(field.to_owned(), Value::Table(policy.table()));
        return None;
    }
    section.remove(field);
    if defined.get(kind).is_some_and(|kind| kind.get(&name).is_some()) {
        return None;
    }
    let similar = policies.nearest(&format!("{kind}.{name}"));
    let similar: Vec<&str> =
        similar.iter().filter_map(|full| full.strip_prefix(kind)?.strip_prefix('.')).collect();
    let suggestion =
        if similar.is_empty() { String::new() } else { format!("; did you mean {}?", similar.join(" or ")) };
    Some(format!(
        "{key}: unknown {kind} policy {name:?}{suggestion} (define it inline, or run `seawall policy \
             explain` to list the names)"
    ))
}

fn find_mut<'t>(table: &'t mut Table, path: &str) -> Option<&'t mut Table> {
    path.split('.').try_fold(table, |current, part| current.get_mut(part)?.as_table_mut())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn every_policy_key_holds_a_policy_of_its_kind() {
        let default = Table::try_from(Config::default()).unwrap();
        for (key, kind) in policy_keys() {
            let policy =
                key.split('.').try_fold(&default, |current, part| current.get(part)?.as_table()).unwrap();
            let table = |name: &str, inner: Table| Table::from_iter([(name.to_owned(), Value::Table(inner))]);
            let of_kind = table(kind, table("used", policy.clone()));
            // Degradation policies have their own top-level table; all other kinds are under `[policy]`.
            let root = if kind == "degradation" { of_kind } else { table("policy", of_kind) };
            let text = toml::to_string(&root);
            assert!(file::parse(&text.unwrap(), key).unwrap().set.entry(kind, "used").is_some(), "{key}");
        }
    }

    #[test]
    fn names_are_expanded_and_unknown_names_reported() {
        let mut table: Table =
            "[balancer]\nbreaker = 'failure-ratio-fixed-open'\nretry = 'server-eror'\nretry_budget = { ratio = 0.1 }\n"
                .parse()
                .unwrap();
        let problems = resolve(&mut table, &file::Set::default(), &Table::new());
        assert_eq!(problems.len(), 1, "{problems:#?}");
        assert!(
            problems[0].starts_with("balancer.retry: ") && problems[0].contains("server-error"),
            "{problems:#?}"
        );
        let balancer = table["balancer"].as_table().unwrap();
        assert_eq!(balancer["breaker"]["open"]["growth"].as_float(), Some(1.0));
        assert!(!balancer.contains_key("retry") && balancer["retry_budget"]["ratio"].as_float() == Some(0.1));
    }

    #[test]
    fn pool_refers_to_every_kind_of_policy_by_name() {
        let mut text = "[policy.retry.mine]\nattempts = 2\njitter = { kind = 'symmetric', ratio = 0.2 }\n\
                        [policy.breaker.mine]\n[policy.budget.mine]\n[policy.hedge.mine]\n[policy.adaptive.mine]\n\
                        [balancer.pool.x]\nbackends = ['app:80']\n"
            .to_owned();
        text.extend(POLICY_KEYS_IN_POOLS.map(|(key, _)| format!("{key} = 'mine'\n")));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let load = |set: &str| Config::load(Some(file.path()), &[set.to_owned()]);
        let pool = load("balancer.pool.x.retry.attempts=3").unwrap().balancer.pool.remove("x").unwrap();
        assert_eq!((pool.retry.unwrap().attempts, pool.retry_timeout.unwrap().attempts), (3, 2));
        assert!(pool.breaker.is_some() && pool.hedge.is_some() && pool.adaptive.is_some());
        for (set, part) in
            [("hedge=mien", "hedge: unknown hedge policy"), ("colour=1", "colour: unknown field")]
        {
            let error = load(&format!("balancer.pool.x.{set}")).unwrap_err().to_string();
            assert!(error.contains(&format!("1 problem\n  balancer.pool.x.{part}")), "{error}");
        }
    }

    #[test]
    fn route_refers_to_bulkhead_and_rate_by_name() {
        let mut table: Table =
            "[[balancer.route]]\nhost = 'a.test'\n[[balancer.route]]\nhost = 'b.test'\nbulkhead = 'in-flight-50'\nrate = 'fast'\n"
                .parse()
                .unwrap();
        let problems = resolve(&mut table, &file::Set::default(), &Table::new());
        assert!(problems.len() == 1 && problems[0].starts_with("balancer.route[1].rate: "), "{problems:#?}");
        assert_eq!(table["balancer"]["route"][1]["bulkhead"]["in_flight"].as_integer(), Some(50));
    }
}
