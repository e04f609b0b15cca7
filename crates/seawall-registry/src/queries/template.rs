//! Fills in a prepared query template for the name that was asked.

use std::sync::{Arc, LazyLock};

use quick_cache::sync::Cache;
use regex::bytes::{Regex, RegexBuilder};

use crate::machine::queries::{Failover, PreparedQuery, ServiceQuery};

const NAME_PREFIX_MATCH: &str = "name_prefix_match";
/// Bounds the memory of one compiled expression.
const REGEX_BYTES_MAX: usize = 256 << 10;
const CACHED_REGEXES_MAX: usize = 256;

/// Compiling takes a hundred times as long as a lookup.
static REGEXES: LazyLock<Cache<String, Arc<Regex>>> = LazyLock::new(|| Cache::new(CACHED_REGEXES_MAX));

fn compile(pattern: &str) -> Result<Arc<Regex>, String> {
    REGEXES.get_or_insert_with(pattern, || {
        // Without Unicode, `\w` and `\d` mean what they do in Go.
        let regex = RegexBuilder::new(pattern).unicode(false).size_limit(REGEX_BYTES_MAX).build();
        regex.map(Arc::new).map_err(|error| format!("Bad Regexp: {error}"))
    })
}

/// The query that `template` stands for under `name`, which starts with the template's own name. Whether it fails
/// does not depend on `name`.
pub(crate) fn render(template: &PreparedQuery, name: &str) -> Result<PreparedQuery, String> {
    let options = &template.template;
    if options.kind != NAME_PREFIX_MATCH {
        return Err(format!("Bad Template.Type '{}'", options.kind));
    }
    let regex = (!options.regexp.is_empty()).then(|| compile(&options.regexp)).transpose()?;
    let groups = regex.and_then(|regex| regex.captures(name.as_bytes()));
    let value = |expression: &str| match expression {
        "name.full" => Some(name),
        "name.prefix" => Some(template.name.as_str()),
        "name.suffix" => Some(name.get(template.name.len()..).unwrap_or_default()),
        // There are no network segments.
        "agent.segment" => Some(""),
        _ => {
            let number = expression.strip_prefix("match(")?.strip_suffix(')')?.trim().parse().ok()?;
            let group = groups.as_ref().and_then(|groups| groups.get(number));
            Some(group.and_then(|group| name.get(group.range())).unwrap_or_default())
        }
    };
    let mut query = template.clone();
    for text in texts(&mut query.service) {
        *text = interpolate(text, &value).ok_or_else(|| {
            format!(
                "Bad format '{text}': use ${{name.full}}, ${{name.prefix}}, ${{name.suffix}} or ${{match(N)}}"
            )
        })?;
    }
    query.service.tags.retain(|tag| !(options.remove_empty_tags && tag.is_empty()));
    Ok(query)
}

fn texts(query: &mut ServiceQuery) -> impl Iterator<Item = &mut String> {
    let ServiceQuery { service, failover, ignore_check_ids, near, tags, node_meta, service_meta, .. } = query;
    let Failover { datacenters, targets, .. } = failover;
    let lists = [ignore_check_ids, tags, datacenters].into_iter().flatten();
    let maps = node_meta.values_mut().chain(service_meta.values_mut());
    [service, near]
        .into_iter()
        .chain(lists)
        .chain(maps)
        .chain(targets.iter_mut().map(|target| &mut target.datacenter))
}

/// Replaces each `${expression}`; `$${` stands for `${`. `None` if an expression is unknown or not closed.
fn interpolate<'a>(mut text: &str, value: &dyn Fn(&str) -> Option<&'a str>) -> Option<String> {
    let mut result = String::new();
    while let Some((before, after)) = text.split_once("${") {
        result.push_str(before);
        if before.ends_with('$') {
            result.push('{');
            text = after;
        } else {
            let (expression, rest) = after.split_once('}')?;
            result.push_str(value(expression.trim())?);
            text = rest;
        }
    }
    Some(result + text)
}
