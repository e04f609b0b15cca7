//! The `COMMAND` family of replies, which client tools use for help and completion.

use crate::command::{Argument, Order, Spec};
use crate::encoder::Reply;

/// Writes one entry of `COMMAND` or `COMMAND INFO`: ten values, as in Redis 7.
fn info(spec: &Spec, reply: &mut Reply<'_>) {
    reply.array(10);
    reply.bulk(spec.name.as_bytes());
    reply.int(i64::from(spec.arity));
    simple_set(spec.flags, reply);
    let (first, last, step) = spec.keys.unwrap_or_default();
    for number in [first, last, step] {
        reply.int(i64::from(number));
    }
    simple_set(&categories(spec), reply);
    // No tips, and no key specifications beyond first, last and step.
    reply.array(0);
    reply.array(0);
    reply.array(spec.subcommands.len());
    for spec in spec.subcommands {
        info(spec, reply);
    }
}

fn simple_set(members: &[&str], reply: &mut Reply<'_>) {
    reply.set(members.len());
    members.iter().for_each(|member| reply.simple(member));
}

fn categories(spec: &Spec) -> Vec<&'static str> {
    let has_flag = |flag| spec.flags.contains(&flag);
    let kind = match spec.order {
        Order::Write => Some("@write"),
        _ if has_flag("readonly") => Some("@read"),
        _ => None,
    };
    let group = (spec.group == "connection").then_some("@connection");
    kind.into_iter().chain(group).chain([if has_flag("fast") { "@fast" } else { "@slow" }]).collect()
}

/// Writes one entry of `COMMAND DOCS`: the name, then a map.
fn docs(spec: &Spec, reply: &mut Reply<'_>) {
    reply.bulk(spec.name.as_bytes());
    reply.map(4 + usize::from(!spec.arguments.is_empty()) + usize::from(!spec.subcommands.is_empty()));
    let Spec { summary, since, group, complexity, .. } = *spec;
    reply.pairs(&[("summary", summary), ("since", since), ("group", group), ("complexity", complexity)]);
    if !spec.arguments.is_empty() {
        reply.bulk(b"arguments");
        arguments(spec.arguments, reply);
    }
    if !spec.subcommands.is_empty() {
        reply.bulk(b"subcommands");
        reply.map(spec.subcommands.len());
        for spec in spec.subcommands {
            docs(spec, reply);
        }
    }
}

fn arguments(list: &[Argument], reply: &mut Reply<'_>) {
    reply.array(list.len());
    for argument in list {
        let mut flags = Vec::new();
        flags.extend(argument.is_optional.then_some("optional"));
        flags.extend(argument.is_multiple.then_some("multiple"));
        let extra = [argument.token.is_some(), !flags.is_empty(), !argument.parts.is_empty()];
        reply.map(2 + extra.into_iter().filter(|is_present| *is_present).count());
        reply.pairs(&[("name", argument.name), ("type", argument.kind.as_str())]);
        if let Some(token) = argument.token {
            reply.pairs(&[("token", token)]);
        }
        if !flags.is_empty() {
            reply.bulk(b"flags");
            simple_set(&flags, reply);
        }
        if !argument.parts.is_empty() {
            reply.bulk(b"arguments");
            arguments(argument.parts, reply);
        }
    }
}

/// Finds a command by name, or a subcommand by `command|subcommand`.
fn find<'t>(tables: &[&'t [Spec]], name: &[u8]) -> Option<&'t Spec> {
    let all = || tables.iter().copied().flatten();
    let subcommands = || all().flat_map(|spec| spec.subcommands);
    all().chain(subcommands()).find(|spec| name.eq_ignore_ascii_case(spec.name.as_bytes()))
}

/// Plain `COMMAND`.
pub(crate) fn all(tables: &[&[Spec]], reply: &mut Reply<'_>) {
    reply.array(count(tables));
    tables.iter().copied().flatten().for_each(|spec| info(spec, reply));
}

/// `COMMAND COUNT`.
pub(crate) fn count(tables: &[&[Spec]]) -> usize {
    tables.iter().map(|table| table.len()).sum()
}

/// `COMMAND LIST`.
pub(crate) fn list(tables: &[&[Spec]], reply: &mut Reply<'_>) {
    reply.array(count(tables));
    tables.iter().copied().flatten().for_each(|spec| reply.bulk(spec.name.as_bytes()));
}

/// `COMMAND INFO` for the named commands, or for all if none is named.
pub(crate) fn infos<'n>(
    tables: &[&[Spec]],
    names: impl Iterator<Item = &'n [u8]> + Clone,
    reply: &mut Reply<'_>,
) {
    let name_count = names.clone().count();
    if name_count == 0 {
        return all(tables, reply);
    }
    reply.array(name_count);
    for name in names {
        match find(tables, name) {
            Some(spec) => info(spec, reply),
            None => reply.null(),
        }
    }
}

/// `COMMAND DOCS` for the named commands, or for all if none is named. Unknown names are omitted.
pub(crate) fn docs_of<'n>(
    tables: &[&[Spec]],
    names: impl Iterator<Item = &'n [u8]> + Clone,
    reply: &mut Reply<'_>,
) {
    if names.clone().next().is_none() {
        reply.map(count(tables));
        return tables.iter().copied().flatten().for_each(|spec| docs(spec, reply));
    }
    reply.map(names.clone().filter(|name| find(tables, name).is_some()).count());
    names.filter_map(|name| find(tables, name)).for_each(|spec| docs(spec, reply));
}
