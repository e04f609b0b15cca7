//! Looks up policies by name among the presets and the policies of one file.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::fmt;

use toml::de::DeTable;

use super::call::Call;
use super::kind::{self, KINDS, Kind, Policy};
use super::problem::Finding;
use super::suggest::nearest;
use super::worst_case;
use crate::alias;

/// The policies of one file, plus all presets. The default contains only the presets.
#[derive(Clone, Default)]
pub struct Set {
    /// Keyed by kind and name.
    defined: BTreeMap<(&'static str, String), Policy>,
    /// Warnings from parsing the file.
    warnings: Vec<Finding>,
}

/// One policy of a [`Set`].
#[derive(Clone)]
pub struct Entry {
    kind: &'static dyn Kind,
    name: String,
    is_preset: bool,
    policy: Policy,
}

impl Entry {
    /// Builds an entry for a policy defined outside a policy file, such as in a system's configuration
    /// section. Returns `None` if the kind is unknown or the table is invalid.
    #[must_use]
    pub fn of(kind: &str, name: &str, table: &toml::Table) -> Option<Entry> {
        let kind = kind::find(kind)?;
        let text = toml::to_string(table).ok()?;
        let policy = kind.read(DeTable::parse(&text).ok()?).ok()?;
        Some(Entry { kind, name: name.to_owned(), is_preset: false, policy })
    }

    /// The kind's stable identifier for programs: like [`Entry::kind_name`], but `ladder` for `degradation`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        if self.kind_name() == "degradation" { "ladder" } else { self.kind_name() }
    }

    /// The kind as shown to people: `breaker`, `retry`, `degradation`, and so on.
    #[must_use]
    pub fn kind_name(&self) -> &'static str {
        self.kind.name()
    }

    /// The name, unique within its kind.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The unique name including [`Entry::kind`], such as `breaker.failure-ratio`. `Display` gives the same with
    /// [`Entry::kind_name`].
    #[must_use]
    pub fn full_name(&self) -> String {
        format!("{}.{}", self.kind(), self.name)
    }

    /// Whether this is a built-in preset.
    #[must_use]
    pub fn is_preset(&self) -> bool {
        self.is_preset
    }

    /// The policy as TOML, including values from presets and defaults.
    #[must_use]
    pub fn text(&self) -> String {
        self.kind.to_toml(&self.policy)
    }

    /// Like [`Entry::text`], as a table.
    #[must_use]
    pub fn table(&self) -> toml::Table {
        // Cannot fail: the text was just serialized.
        self.text().parse().unwrap_or_default()
    }

    /// Describes the policy in plain sentences. [`Set::explain`] also covers the policies it refers to.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        self.kind.explain(&self.policy)
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.kind_name(), self.name)
    }
}

impl Set {
    pub(super) fn insert(&mut self, kind: &'static dyn Kind, name: &str, policy: Policy) {
        self.defined.insert((kind.name(), name.to_owned()), policy);
    }

    pub(super) fn set_warnings(&mut self, warnings: Vec<Finding>) {
        self.warnings = warnings;
    }

    /// Looks up a policy by type and name, in the file and then in the presets.
    #[must_use]
    pub fn get<P: Clone + 'static>(&self, name: &str) -> Option<P> {
        let kind = KINDS.iter().find(|kind| kind.type_id() == TypeId::of::<P>())?;
        self.entry(kind.name(), name)?.policy.downcast_ref().cloned()
    }

    /// Looks up a policy by kind and name, in the file and then in the presets.
    #[must_use]
    pub fn entry(&self, kind: &str, name: &str) -> Option<Entry> {
        let kind = kind::find(kind)?;
        let defined = self.defined.get(&(kind.name(), name.to_owned())).cloned();
        let (is_preset, policy) = match defined {
            Some(policy) => (false, policy),
            None => (true, kind.preset(name)?),
        };
        Some(Entry { kind, name: name.to_owned(), is_preset, policy })
    }

    /// The file's policies, sorted by kind and name, then the presets that they do not hide.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        let defined = KINDS.iter().flat_map(|kind| self.defined_entries(*kind));
        let presets = KINDS.iter().flat_map(|kind| kind.presets().iter().map(|name| (kind.name(), *name)));
        defined.chain(presets.filter_map(|(kind, name)| self.entry(kind, name)).filter(Entry::is_preset))
    }

    fn defined_entries(&self, kind: &'static dyn Kind) -> impl Iterator<Item = Entry> {
        let all = self.defined.iter().filter(move |((kind_name, _), _)| *kind_name == kind.name());
        all.map(move |((_, name), policy)| Entry {
            kind,
            name: name.clone(),
            is_preset: false,
            policy: policy.clone(),
        })
    }

    /// The file's policies of type `P`.
    pub(super) fn defined<P: Clone + 'static>(&self) -> impl Iterator<Item = (String, P)> {
        let kind = KINDS.iter().find(|kind| kind.type_id() == TypeId::of::<P>());
        let entries = kind.into_iter().flat_map(|kind| self.defined_entries(*kind));
        entries.filter_map(|entry| Some((entry.name, entry.policy.downcast_ref::<P>()?.clone())))
    }

    /// All policies called `name`. A bare name may match several kinds; `breaker.NAME` and
    /// `policy.breaker.NAME` match at most one. If the file defines the bare name, presets of that name are
    /// left out, whatever their kind, unless the name is only their old alias.
    #[must_use]
    pub fn find(&self, name: &str) -> Vec<Entry> {
        let name = name.strip_prefix("policy.").unwrap_or(name);
        if let Some((kind, name)) = name.split_once('.') {
            return self.entry(kind, name).into_iter().collect();
        }
        let mut found: Vec<Entry> = KINDS.iter().filter_map(|kind| self.entry(kind.name(), name)).collect();
        if !found.iter().all(Entry::is_preset) {
            found.retain(|entry| !entry.is_preset || alias::resolve(entry.kind_name(), name) != name);
        }
        found
    }

    /// Suggests policy names similar to an unknown one, best first.
    #[must_use]
    pub fn nearest(&self, name: &str) -> Vec<String> {
        let entries: Vec<Entry> = self.entries().collect();
        let full: Vec<String> = entries.iter().map(Entry::to_string).collect();
        let names = if name.contains('.') {
            nearest(name.strip_prefix("policy.").unwrap_or(name), full.iter().map(String::as_str))
        } else {
            nearest(name, entries.iter().map(Entry::name))
        };
        names.into_iter().map(str::to_owned).collect()
    }

    /// All names of one kind: the file's, then the presets.
    pub(super) fn names(&self, kind: &str) -> Vec<String> {
        self.entries().filter(|entry| entry.kind_name() == kind).map(|entry| entry.name).collect()
    }

    /// Describes every policy called `name`, or returns `None` if there is none. If several kinds match, each
    /// policy's sentences are preceded by its name, qualified with its kind.
    #[must_use]
    pub fn explain(&self, name: &str) -> Option<Vec<String>> {
        let found = self.find(name);
        let is_several = found.len() > 1;
        let mut sentences = Vec::new();
        for entry in &found {
            if is_several {
                sentences.push(format!("{entry}:"));
            }
            sentences.extend(self.explain_entry(entry));
        }
        (!found.is_empty()).then_some(sentences)
    }

    /// Describes a policy, its combined effect with the policies it refers to, and its warnings.
    #[must_use]
    pub fn explain_entry(&self, entry: &Entry) -> Vec<String> {
        let mut sentences = entry.explain();
        if let Some(call) = entry.policy.downcast_ref::<Call>() {
            sentences.extend(worst_case::explain(self, &entry.name, call));
        }
        let prefix = format!("{}.{}", entry.kind.section(), entry.name);
        let concerns = |key: &str| {
            key.strip_prefix(&prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        let warnings = self.warnings.iter().filter(|finding| !entry.is_preset && concerns(&finding.key));
        sentences.extend(warnings.map(|Finding { key, message, .. }| format!("Warning: {key}: {message}.")));
        sentences
    }
}

impl fmt::Debug for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.entries().filter(|e| !e.is_preset).map(|e| e.full_name())).finish()
    }
}

/// Two sets are equal if they define the same values under the same names.
impl PartialEq for Set {
    fn eq(&self, other: &Set) -> bool {
        let contents = |set: &Set| -> Vec<_> {
            set.entries().filter(|e| !e.is_preset).map(|e| (e.full_name(), e.text())).collect()
        };
        contents(self) == contents(other)
    }
}
