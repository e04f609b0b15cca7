//! Who may see and change prepared queries. Rules go by the query's name, and scopes by its service.

use seawall_net::access::{Level, Resource};

use super::Limited;
use crate::api::fields::Result;
use crate::machine::Machine;
use crate::machine::queries::{PreparedQuery, QueryCommand};

impl Limited<'_> {
    pub(super) fn change_query(self, command: &QueryCommand, machine: &Machine) -> Result<()> {
        let unnamed = || self.need(Level::Write, Resource::Query(""));
        if !self.has_rules() {
            // A query can give any name to any service.
            return unnamed();
        }

        let write = |query: &PreparedQuery| match machine.session(&query.session) {
            Some(session) if !is_named(query) => {
                unnamed().or_else(|_| self.need(Level::Write, Resource::Session(&session.spec.node)))
            }
            _ => self.need(Level::Write, Resource::Query(&query.name)),
        };
        let replace = |id: &str| match machine.prepared_query(id) {
            Some(old) => write(old),
            None => unnamed(),
        };
        match command {
            QueryCommand::Create(query) if query.id.is_empty() => write(query),
            QueryCommand::Create(query) | QueryCommand::Update(query) => {
                write(query).and_then(|()| replace(&query.id))
            }
            QueryCommand::Delete { id } => replace(id),
        }
    }

    /// For a caller that knows the query's id or name.
    pub(crate) fn read_query(self, query: &PreparedQuery) -> Result<()> {
        if !self.has_rules() {
            // The id of a session would let such a token end the session.
            return if query.session.is_empty() {
                self.read_instance(&query.service.service)
            } else {
                self.read_all()
            };
        }
        if !is_named(query) || self.manages_acls() {
            return Ok(());
        }
        self.need(Level::Read, Resource::Query(&query.name))
    }

    /// Under rules, a query without a name is protected by its id.
    pub(crate) fn lists_query(self, query: &PreparedQuery) -> bool {
        (is_named(query) || self.manages_acls()) && self.read_query(query).is_ok()
    }
}

fn is_named(query: &PreparedQuery) -> bool {
    !query.name.is_empty() || query.is_template()
}
