//! The kinds of policy a file may contain. To add one, add a line to [`KINDS`].

use std::any::{Any, TypeId};
use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeTable, Deserializer};

use super::call::Call;
use crate::retry::{self, BudgetPolicy, hedge};
use crate::{adaptive, autoscale, breaker, degradation, inflight, rate, shed};

/// A type-erased policy. Its [`Kind`] knows the concrete type.
pub(super) type Policy = Arc<dyn Any + Send + Sync>;

/// All kinds, in listing order.
#[rustfmt::skip]
pub(super) static KINDS: &[&dyn Kind] = &[
    &TypedKind::new("policy.call", &[], |_| None, Call::check, Call::explain),
    &TypedKind::new("policy.breaker", breaker::PRESETS, breaker::preset, breaker::Policy::check, breaker::Policy::explain),
    &TypedKind::new("policy.retry", retry::PRESETS, retry::preset, retry::Policy::check, retry::Policy::explain),
    &TypedKind::new("policy.budget", &[], |_| None, BudgetPolicy::check, BudgetPolicy::explain),
    &TypedKind::new("policy.hedge", &[], |_| None, hedge::Policy::check, hedge::Policy::explain),
    &TypedKind::new("policy.bulkhead", inflight::PRESETS, inflight::preset, inflight::Policy::check, inflight::Policy::explain),
    &TypedKind::new("policy.rate", rate::PRESETS, rate::preset, rate::Policy::check, rate::Policy::explain),
    &TypedKind::new("policy.shed", shed::PRESETS, shed::preset, shed::Policy::check, shed::Policy::explain),
    &TypedKind::new("policy.adaptive", &[], |_| None, adaptive::Policy::check, adaptive::Policy::explain),
    &TypedKind::new("policy.autoscale", autoscale::PRESETS, autoscale::preset, autoscale::Policy::check, autoscale::Policy::explain),
    &TypedKind::new("degradation", degradation::PRESETS, degradation::preset, degradation::Policy::check, degradation::Policy::explain),
];

/// Type-erased operations on one kind of policy.
pub(super) trait Kind: Sync {
    /// The TOML path of its tables, such as `policy.breaker`.
    fn section(&self) -> &'static str;

    fn presets(&self) -> &'static [&'static str];

    fn preset(&self, name: &str) -> Option<Policy>;

    /// The base values for a table without `preset`.
    fn default(&self) -> Policy;

    /// Deserializes a policy. The error's span points to the invalid key or value.
    fn read(&self, table: Spanned<DeTable<'_>>) -> Result<Policy, toml::de::Error>;

    /// Validates a policy. Each problem has the form `key: message`.
    fn check(&self, policy: &Policy) -> Vec<String>;

    /// Describes a policy in plain sentences.
    fn explain(&self, policy: &Policy) -> Vec<String>;

    fn to_toml(&self, policy: &Policy) -> String;

    /// The concrete policy type.
    fn type_id(&self) -> TypeId;

    /// The last component of the section, such as `breaker`.
    fn name(&self) -> &'static str {
        self.section().rsplit('.').next().unwrap_or_default()
    }
}

impl fmt::Debug for dyn Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Looks up a kind by its current or older name.
pub(super) fn find(name: &str) -> Option<&'static dyn Kind> {
    let name = if name == "ladder" { "degradation" } else { name };
    KINDS.iter().copied().find(|kind| kind.name() == name)
}

/// A [`Kind`] with the policy type `P`.
struct TypedKind<P> {
    section: &'static str,
    presets: &'static [&'static str],
    preset: fn(&str) -> Option<P>,
    check: fn(&P) -> Vec<String>,
    explain: fn(&P) -> Vec<String>,
}

impl<P: 'static> TypedKind<P> {
    const fn new(
        section: &'static str,
        presets: &'static [&'static str],
        preset: fn(&str) -> Option<P>,
        check: fn(&P) -> Vec<String>,
        explain: fn(&P) -> Vec<String>,
    ) -> TypedKind<P> {
        TypedKind { section, presets, preset, check, explain }
    }

    fn downcast(policy: &Policy) -> &P {
        // Only `Set` stores policies, always under their own kind.
        let Some(policy) = policy.downcast_ref() else { unreachable!("policy stored under the wrong kind") };
        policy
    }
}

impl<P: Default + Serialize + DeserializeOwned + Send + Sync + 'static> Kind for TypedKind<P> {
    fn section(&self) -> &'static str {
        self.section
    }

    fn presets(&self) -> &'static [&'static str] {
        self.presets
    }

    fn preset(&self, name: &str) -> Option<Policy> {
        (self.preset)(name).map(|policy| Arc::new(policy) as Policy)
    }

    fn default(&self) -> Policy {
        Arc::new(P::default())
    }

    fn read(&self, table: Spanned<DeTable<'_>>) -> Result<Policy, toml::de::Error> {
        P::deserialize(Deserializer::from(table)).map(|policy| Arc::new(policy) as Policy)
    }

    fn check(&self, policy: &Policy) -> Vec<String> {
        (self.check)(Self::downcast(policy))
    }

    fn explain(&self, policy: &Policy) -> Vec<String> {
        (self.explain)(Self::downcast(policy))
    }

    fn to_toml(&self, policy: &Policy) -> String {
        // Cannot fail: every policy type is a table of plain values.
        toml::to_string(Self::downcast(policy)).unwrap_or_default()
    }

    fn type_id(&self) -> TypeId {
        TypeId::of::<P>()
    }
}
