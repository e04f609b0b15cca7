//! The record of an unfinished rotation, with the old and the new secrets.

use std::path::Path;
use std::time::Duration;
use std::{fmt, fs};

use clap::ValueEnum;
use seawall_deploy::directory;
use serde::{Deserialize, Serialize};

use super::Change;
use super::ca::CaChange;
use super::database::DatabaseChange;
use super::keys::KeyChange;
use super::layout::{self, Layout};
use super::tokens::TokenChange;
use crate::exit::Failure;

/// No host can have this name.
const FILE: &str = ".rotation.json";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Secrets {
    /// The CA and every certificate
    Ca,
    /// The keys of Raft, of TLS session tickets and of shared ACME certificates
    RaftKey,
    /// The tokens of the hosts and of Patroni
    Tokens,
    /// The passwords of PostgreSQL's roles and of Patroni's REST API
    Database,
    /// All of these together
    All,
}

impl fmt::Display for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Phase {
    Accept,
    Use,
    Drop,
}

impl Phase {
    pub(super) fn next(self) -> Option<Phase> {
        match self {
            Phase::Accept => Some(Phase::Use),
            Phase::Use => Some(Phase::Drop),
            Phase::Drop => None,
        }
    }

    pub(super) fn title(self) -> &'static str {
        match self {
            Phase::Accept => "Phase 1 of 3: accept the new secrets",
            Phase::Use => "Phase 2 of 3: use the new secrets",
            Phase::Drop => "Phase 3 of 3: refuse the old secrets",
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Pair<T> {
    pub(super) old: T,
    pub(super) new: T,
}

impl<T> Pair<T> {
    /// The secrets that are valid in `phase`. The first is the one in use.
    pub(super) fn valid(&self, phase: Phase) -> Vec<&T> {
        match phase {
            Phase::Accept => vec![&self.old, &self.new],
            Phase::Use => vec![&self.new, &self.old],
            Phase::Drop => vec![&self.new],
        }
    }

    /// The secrets to try after `phase`, each with whether it must be accepted. The new one is always first, so that
    /// a server that refuses everything fails.
    pub(super) fn to_try(&self, phase: Phase) -> impl Iterator<Item = (&T, bool)> {
        [(&self.new, true)].into_iter().chain((phase == Phase::Drop).then_some((&self.old, false)))
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Rotation {
    pub(super) secrets: Secrets,
    /// The first that is not complete.
    pub(super) phase: Phase,
    pub(super) ca: Option<CaChange>,
    keys: Option<KeyChange>,
    pub(super) tokens: Option<TokenChange>,
    pub(super) database: Option<DatabaseChange>,
}

impl Rotation {
    /// Creates the new secrets, and changes nothing.
    pub(super) fn plan(secrets: Secrets, layout: &Layout, lifetime: Duration) -> Result<Rotation, Failure> {
        let has = |kind| secrets == kind || secrets == Secrets::All;
        let has_database =
            secrets == Secrets::Database || (secrets == Secrets::All && !layout.databases.is_empty());
        Ok(Rotation {
            secrets,
            phase: Phase::Accept,
            ca: has(Secrets::Ca).then(|| CaChange::plan(layout, lifetime)).transpose()?,
            keys: has(Secrets::RaftKey).then(|| KeyChange::plan(layout)).transpose()?,
            tokens: has(Secrets::Tokens).then(|| TokenChange::plan(layout)).transpose()?,
            database: has_database.then(|| DatabaseChange::plan(layout)).transpose()?,
        })
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = &dyn Change> {
        let all: [Option<&dyn Change>; 4] = [
            self.ca.as_ref().map(|change| change as _),
            self.keys.as_ref().map(|change| change as _),
            self.tokens.as_ref().map(|change| change as _),
            self.database.as_ref().map(|change| change as _),
        ];
        all.into_iter().flatten()
    }

    pub(super) fn read(dir: &Path) -> Result<Option<Rotation>, Failure> {
        let file = dir.join(FILE);
        if !file.exists() {
            return Ok(None);
        }
        // The parser's message could quote a secret.
        let parsed = serde_json::from_str(&directory::read(&file)?);
        parsed
            .map(Some)
            .map_err(|error| Failure::cannot_read(&file, format!("line {} is invalid", error.line())))
    }

    pub(super) fn save(&self, dir: &Path) -> Result<(), Failure> {
        layout::replace(dir, FILE, &serde_json::to_string_pretty(self).map_err(Failure::internal)?)
    }

    pub(super) fn delete(dir: &Path) -> Result<(), Failure> {
        let file = dir.join(FILE);
        fs::remove_file(&file).map_err(|error| Failure::cannot_write(&file, error))
    }
}
