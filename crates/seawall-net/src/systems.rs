//! The table of Seawall's sharded systems, from which the lists of systems are derived. Not a stable API.
//!
//! It has what a process must know without a system's code, since a build may leave the system out and still route to
//! it, watch it and issue its tokens. The rest is in the system's `descriptor` module.

/// A system that keeps its data in shards and registers its instances.
#[derive(Debug)]
pub struct Descriptor {
    /// The name of its scope, configuration section, registry service, main shard set and Cargo feature.
    pub name: &'static str,
    /// Its line in the command-line help.
    pub summary: &'static str,
    /// The default of `NAME.listen`.
    pub port: u16,
    /// The further HTTP services that it may register.
    pub other_services: &'static [&'static str],
    /// The names of its further shard sets.
    pub other_sets: &'static [&'static str],
    /// Whether its processes divide the hash ranges among them.
    pub has_owners: bool,
    /// Whether its responses tell the balancer who owns a range.
    pub names_owners: bool,
    /// Whether it has `NAME.degradation`, and serves `/-/degradation`.
    pub has_levels: bool,
    /// Whether other systems call it, so that it stops after them.
    pub is_backend: bool,
    /// The backend that holds a part of its data.
    pub needs: Option<&'static str>,
}

/// The link shortener.
pub const LINKS: Descriptor = Descriptor {
    name: "links",
    summary: "URL shortener",
    port: 7010,
    other_services: &["links-edge"],
    other_sets: &["analytics"],
    has_owners: false,
    names_owners: false,
    has_levels: false,
    is_backend: false,
    needs: None,
};

/// The chat server.
pub const CHAT: Descriptor = Descriptor {
    name: "chat",
    summary: "Chat with the Discord gateway and REST APIs",
    port: 7020,
    other_services: &[],
    other_sets: &[],
    has_owners: true,
    names_owners: true,
    has_levels: true,
    is_backend: false,
    needs: None,
};

/// The graph store.
pub const GRAPH: Descriptor = Descriptor {
    name: "graph",
    summary: "Graph store of objects and associations, over RESP and HTTP",
    port: 7030,
    other_services: &[],
    other_sets: &[],
    has_owners: true,
    names_owners: false,
    has_levels: true,
    is_backend: true,
    needs: None,
};

/// The social feed.
pub const FEED: Descriptor = Descriptor {
    name: "feed",
    summary: "Social feed with posts, follows and a ranked home feed",
    port: 7040,
    other_services: &["feed-ranker"],
    other_sets: &[],
    has_owners: true,
    names_owners: true,
    has_levels: true,
    is_backend: false,
    needs: Some(GRAPH.name),
};

/// All sharded systems. Each comes after the one that it needs.
pub const SHARDED: &[Descriptor] = &[LINKS, CHAT, GRAPH, FEED];

impl Descriptor {
    /// The names of its shard sets, the main one first.
    pub fn sets(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.other_sets.iter().copied())
    }
}

/// The sharded system with this name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Descriptor> {
    SHARDED.iter().find(|system| system.name == name)
}

/// The system that has the shard set `name`.
#[must_use]
pub fn of_set(name: &str) -> Option<&'static Descriptor> {
    SHARDED.iter().find(|system| system.sets().any(|set| set == name))
}

/// The system that registers the HTTP service `name`.
#[must_use]
pub fn of_service(name: &str) -> Option<&'static Descriptor> {
    SHARDED.iter().find(|system| system.name == name || system.other_services.contains(&name))
}

/// The names of the sharded systems between `before` and `after`. `N` must be the number of all these.
#[must_use]
pub const fn names<const N: usize>(before: &[&'static str], after: &[&'static str]) -> [&'static str; N] {
    let end = before.len() + SHARDED.len();
    assert!(N == end + after.len());

    let mut names = [""; N];
    let mut index = 0;
    while index < N {
        names[index] = if index < before.len() {
            before[index]
        } else if index < end {
            SHARDED[index - before.len()].name
        } else {
            after[index - end]
        };
        index += 1;
    }
    names
}

/// Like [`names`], but the backends follow the other sharded systems.
#[must_use]
pub const fn names_callers_first<const N: usize>(
    before: &[&'static str],
    after: &[&'static str],
) -> [&'static str; N] {
    let mut names = names::<N>(before, after);
    let mut front = before.len();
    let mut back = front + SHARDED.len();

    let mut index = 0;
    while index < SHARDED.len() {
        if SHARDED[index].is_backend {
            back -= 1;
            names[back] = SHARDED[index].name;
        } else {
            names[front] = SHARDED[index].name;
            front += 1;
        }
        index += 1;
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needed_system_is_an_earlier_backend() {
        for (index, system) in SHARDED.iter().enumerate() {
            let Some(needed) = system.needs else { continue };
            assert!(SHARDED[..index].iter().any(|other| other.name == needed && other.is_backend));
        }
    }

    #[test]
    fn lists_keep_the_released_orders() {
        assert_eq!(names::<6>(&["a"], &["z"]), ["a", "links", "chat", "graph", "feed", "z"]);
        assert_eq!(names_callers_first::<6>(&["a"], &["z"]), ["a", "links", "chat", "feed", "graph", "z"]);
    }
}
