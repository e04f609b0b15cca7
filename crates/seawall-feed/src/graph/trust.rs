//! Decides whether a graph is the one that holds this feed's posts.
//!
//! That is the graph of the feed's own store or data directory. A feed that has none there keeps to the first that it
//! used. The graph says who it is on the connection, because an address may come from a static list or change hands.

use seawall_cluster::Discovery;
use seawall_net::host::chain;
use seawall_net::resp::client::Pipeline;
use seawall_net::tasks::{Panicked, Tasks};
use seawall_store::installation::{
    DatabaseAccess, Engine, Identity, Installation, InstallationError, Pin, Refusal, Relation,
};

const GRAPH_SET: &str = "graph";

#[derive(Debug, thiserror::Error)]
pub(super) enum TrustError {
    #[error("it presents no identity, so it may be the original of this restored feed; upgrade it")]
    Anonymous,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Record(#[from] InstallationError),
    #[error(transparent)]
    Panicked(#[from] Panicked),
}

pub(super) fn identity_query() -> Pipeline {
    let mut pipeline = Pipeline::new();
    pipeline.command(2).arg("INFO").arg("installation");
    pipeline
}

/// Reads the reply to [`identity_query`].
pub(super) fn parse_identity(info: &str) -> Option<Identity> {
    info.lines().find_map(|line| Identity::from_label(line.strip_prefix("installation:")?))
}

#[derive(Clone)]
pub(crate) struct Trust {
    pub(crate) feed: Identity,
    pub(crate) installation: Installation,
    /// Has joined the feed's service.
    pub(crate) discovery: Discovery,
}

impl Trust {
    /// Accepts and pins a graph, or refuses it. Older releases present no identity.
    pub(super) async fn check(&self, graph: Option<Identity>, tasks: &Tasks) -> Result<(), TrustError> {
        let Some(graph) = graph else {
            return if self.feed.is_restored() { Err(TrustError::Anonymous) } else { Ok(()) };
        };
        let this = self.clone();
        tasks.blocking(move || this.check_and_pin(graph)).await?
    }

    fn check_and_pin(&self, graph: Identity) -> Result<(), TrustError> {
        let record = self.installation.record()?;
        let has_access = record.database_access == DatabaseAccess::Granted;
        let local = record.sets.get(GRAPH_SET).filter(|set| set.engine == Engine::Sqlite || has_access);
        let known = Known {
            feed: &self.feed,
            local: local.map(|set| &set.identity),
            pin: record.graph.as_ref(),
            is_only_feed: self.discovery.is_admitted(),
        };

        if let Err(expected) = known.accepts(&graph) {
            let remedy = format!(
                "correct discovery.registry, or let the feed change that graph with `seawall installation trust-graph {} \
                 --data {}`",
                graph.label(),
                self.installation.data_dir().display()
            );
            return Err(Refusal::new("the feed's data", expected, "the graph", &graph, remedy).into());
        }

        // A full disk must not stop reads. The next connection tries again.
        let pin = Pin { identity: graph, used_by: self.feed.generation().id };
        if let Err(error) = self.installation.pin_graph(&pin) {
            tracing::warn!(error = chain(&error), "cannot record which graph the feed uses");
        }
        Ok(())
    }
}

struct Known<'a> {
    feed: &'a Identity,
    /// The graph that the data directory has run.
    local: Option<&'a Identity>,
    pin: Option<&'a Pin>,
    /// The registry lists no feed of another store or generation.
    is_only_feed: bool,
}

impl Known<'_> {
    /// The error is the identity that `graph` conflicts with.
    fn accepts(&self, graph: &Identity) -> Result<(), &Identity> {
        let own_pin = self.pin.filter(|pin| pin.used_by == self.feed.generation().id);
        let trusted = [Some(self.feed), self.local, own_pin.map(|pin| &pin.identity)];
        if trusted.into_iter().flatten().any(|known| known.relation_to(graph) == Relation::Same) {
            return Ok(());
        }
        if self.local.is_some() || graph.installation() == self.feed.installation() {
            return Err(self.local.unwrap_or(self.feed));
        }

        // The graph is an installation of its own. It may have been restored, and so may the feed.
        if let Some(Pin { identity: pinned, .. }) = self.pin
            && (graph.installation() != pinned.installation()
                || graph.generation().number < pinned.generation().number)
        {
            return Err(pinned);
        }
        if self.feed.is_restored() && !self.is_only_feed { Err(self.feed) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feed_uses_only_its_own_graph() {
        let [ours, separate, other] = &[1, 2, 3].map(|id: u128| Identity::first(id.into()));
        let copy = &ours.branch_as(10.into(), "");
        let separate_copy = &separate.branch_as(20.into(), "");

        for (case, feed, local, pinned, is_only_feed, graph, is_accepted) in [
            ("own store", ours, None, None, false, ours, true),
            ("copy's own", copy, Some(copy), Some(ours), false, copy, true),
            ("copy finds the original", copy, None, Some(ours), true, ours, false),
            ("original finds a copy", ours, None, None, true, copy, false),
            ("only the graph's database restored", ours, Some(copy), Some(ours), true, copy, true),
            ("own graph preferred", ours, Some(ours), None, true, separate, false),
            ("trusted by the user", ours, Some(ours), Some(separate), true, separate, true),
            ("first use", ours, None, None, false, separate, true),
            ("replaced by another", ours, None, Some(separate), true, other, false),
            ("separate graph restored", ours, None, Some(separate), true, separate_copy, true),
            ("its original returns", ours, None, Some(separate_copy), true, separate, false),
            ("feed restored", copy, None, Some(separate), true, separate, true),
            ("feed rehearsed", copy, None, Some(separate), false, separate, false),
        ] {
            let pin = pinned.cloned().map(|identity| Pin { identity, used_by: ours.generation().id });
            let known = Known { feed, local, pin: pin.as_ref(), is_only_feed };
            assert_eq!(known.accepts(graph).is_ok(), is_accepted, "{case}");
        }
    }
}
