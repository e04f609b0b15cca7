//! Keeps a single server's registrations healthy when its backup is restored into a cluster.
//!
//! A single server has no shared node, so the services of other machines are on its own, and would fail with it.

use super::Registry;
use crate::caller::{Caller, means_own_machine};
use crate::error::Result;
use crate::machine::Command;
use crate::restored::is_own_instance;
use crate::servers::server_records;

impl Registry {
    /// Moves to the shared node what does not depend on the former server with this Raft address.
    pub(crate) async fn adopt_services(&self, peer_address: &str) -> Result<()> {
        self.catch_up().await?;
        let (shared, moves) = self.plan_adoption(peer_address);
        for command in moves {
            self.create_shared_node(&shared).await?;
            self.propose(command).await?;
        }
        Ok(())
    }

    fn plan_adoption(&self, peer_address: &str) -> (String, Vec<Command>) {
        let machine = self.state.machine();
        let scope = self.scope(&machine, Caller::Local);

        let mut moves = Vec::new();
        for record in server_records(&machine) {
            if record.server.peer_address != peer_address || self.is_voter(&record.server.id) {
                continue;
            }
            for service in machine.services_on(&record.node) {
                if !means_own_machine(&service.address) && !is_own_instance(&machine, &record.node, service) {
                    moves.extend(scope.share(&record.node, service));
                }
            }
        }
        (scope.shared.to_owned(), moves)
    }
}
