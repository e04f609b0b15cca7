//! The table of Seawall's systems, from which the lists of systems are derived. Not a stable API.
//!
//! It has what a process must know without a system's code, since a build may leave the system out and still route to
//! it, watch it and issue its tokens. The rest is in the system's `descriptor` module.

/// One system. Its keys are relative to its configuration section.
#[derive(Debug)]
pub struct Descriptor {
    /// The name of its scope, configuration section, registry service, main shard set and Cargo feature.
    pub name: &'static str,
    /// Its line in the command-line help.
    pub summary: &'static str,
    /// The default port of `/-/ready`.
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
    /// Whether it keeps users' data, which needs backups.
    pub stores_data: bool,
    /// The scope that a cluster's hosts need on each other. An older release refuses a token with a scope that it does
    /// not know, also during an upgrade.
    pub host_scope: Option<&'static str>,
    /// The keys and subsections that describe one host or its role.
    pub per_host_keys: &'static [&'static str],
    /// The keys that name an input file, although they do not end in `_file`.
    pub file_keys: &'static [&'static str],
    /// The keys that name a directory.
    pub directory_keys: &'static [&'static str],
    /// The keys that hold a database's URL, whose parameters may name files.
    pub url_keys: &'static [&'static str],
    /// The keys that put a part of its data into a shared store, which any host may back up.
    pub shared_data_keys: &'static [&'static str],
    /// The routes on which a POST or PATCH with an `Idempotency-Key` may be repeated, in the router's syntax. Their
    /// handlers deduplicate by the key, or only read, or set a state as a PUT does.
    pub repeatable_routes: &'static [&'static str],
}

/// The service registry.
pub const REGISTRY: Descriptor = Descriptor {
    // Hosts register and hold leases.
    host_scope: Some("registry:write"),
    per_host_keys: &[
        "advertise",
        "node_name",
        "backup",
        "cluster.address",
        "cluster.join",
        "cluster.name",
        "cluster.votes",
    ],
    directory_keys: &["backup.dir"],
    ..Descriptor::new("registry", "Service discovery and key-value store with the Consul API", 8500)
};

/// The registry's agent, which uses the registry's scopes.
pub const AGENT: Descriptor = Descriptor {
    directory_keys: &["config_dir"],
    ..Descriptor::new(
        "agent",
        "This machine's agent for a registry on other machines; runs only if named",
        REGISTRY.port,
    )
};

/// The load balancer.
pub const BALANCER: Descriptor = Descriptor {
    stores_data: false,
    // The operator drains backends.
    host_scope: Some("balancer:write"),
    per_host_keys: &["anycast", "kernel_l4", "rate_peers", "workers", "zone"],
    ..Descriptor::new("balancer", "L7 load balancer", 8081)
};

/// The operator.
pub const OPERATOR: Descriptor =
    Descriptor { stores_data: false, ..Descriptor::new("operator", "Console, alerts and autoscaling", 7000) };

/// The link shortener.
pub const LINKS: Descriptor = Descriptor {
    other_services: &["links-edge"],
    other_sets: &["analytics"],
    per_host_keys: &["redirect_only"],
    url_keys: &["redis.url", "analytics.database"],
    repeatable_routes: &[
        // Deduplicated by the key.
        "/api/v1/links",
        "/api/v1/bulk",
        "/rest/v{version}/short-urls",
        "/yourls-api.php",
        // Idempotent without it.
        "/api/v1/links/{code}",
        "/api/v1/links/{code}/restore",
        "/api/v1/import",
    ],
    ..Descriptor::new("links", "URL shortener", 7010)
};

/// The chat server.
pub const CHAT: Descriptor = Descriptor {
    has_owners: true,
    names_owners: true,
    has_levels: true,
    // The operator pins degradation levels, and shows who owns each range.
    host_scope: Some("chat:admin"),
    per_host_keys: &["history.datacenter", "history.nodes"],
    url_keys: &["redis.url"],
    shared_data_keys: &["files.url", "history.nodes"],
    ..Descriptor::new("chat", "Chat with the Discord gateway and REST APIs", 7020)
};

/// The graph store.
pub const GRAPH: Descriptor = Descriptor {
    has_owners: true,
    has_levels: true,
    is_backend: true,
    host_scope: Some("graph:admin"),
    file_keys: &["schema"],
    repeatable_routes: &[
        // Deduplicated by the key.
        "/v1/objects",
        "/v1/objects/{id}",
        "/v1/assocs/{id1}/{type}/{id2}/retype",
        "/v1/transactions",
        // Idempotent without it.
        "/v1/objects/get",
        "/v1/objects/find",
        "/v1/assocs/counts",
        "/v1/import",
    ],
    ..Descriptor::new("graph", "Graph store of objects and associations, over RESP and HTTP", 7030)
};

/// The social feed.
pub const FEED: Descriptor = Descriptor {
    other_services: &["feed-ranker"],
    has_owners: true,
    names_owners: true,
    has_levels: true,
    needs: Some(GRAPH.name),
    host_scope: Some("feed:admin"),
    per_host_keys: &["role"],
    shared_data_keys: &["files.url"],
    repeatable_routes: &[
        // Deduplicated by the key.
        "/api/v1/posts",
        "/api/v1/posts/{id}/comments",
        "/api/v1/users",
        "/api/v1/operator/users",
        "/post",
        "/signup",
        // Each action is deduplicated by the key, or idempotent without it.
        "/post/{id}/{action}",
        "/@{user}/{action}",
        // Idempotent without it.
        "/api/v1/login",
        "/api/v1/posts/{id}",
        "/api/v1/users/{who}",
        "/api/v1/users/me/export",
        "/api/v1/moderation/reports/{report}/dismiss",
        "/me",
        "/me/export",
        "/moderation/{action}",
    ],
    ..Descriptor::new("feed", "Social feed with posts, follows and a ranked home feed", 7040)
};

/// Calls the macro `$callback` with the systems that keep their data in shards, each after the one that it needs.
///
/// A line is `DESCRIPTOR => section: Alias = configuration type, if Cargo feature`. Only the binary resolves the types.
#[doc(hidden)]
#[macro_export]
macro_rules! sharded_systems {
    ($callback:ident) => {
        $callback! {
            LINKS => links: Links = seawall_links::Config, if "links";
            CHAT => chat: Chat = seawall_chat::Config, if "chat";
            GRAPH => graph: Graph = seawall_graph::Config, if "graph";
            FEED => feed: Feed = seawall_feed::Config, if "feed";
        }
    };
}

macro_rules! define_table {
    ($($row:ident => $field:ident: $alias:ident = $config:ty, if $feature:literal;)*) => {
        /// All sharded systems.
        pub const SHARDED: &[Descriptor] = &[$($row),*];
    };
}
sharded_systems!(define_table);

/// The systems that the balancer serves as `NAME.localhost` by default, in the order of its routes.
pub const ROUTED: &[Descriptor] = &[LINKS, FEED, CHAT];

const UNSHARDED: &[Descriptor] = &[REGISTRY, AGENT, BALANCER, OPERATOR];

impl Descriptor {
    const fn new(name: &'static str, summary: &'static str, port: u16) -> Descriptor {
        Descriptor {
            name,
            summary,
            port,
            other_services: &[],
            other_sets: &[],
            has_owners: false,
            names_owners: false,
            has_levels: false,
            is_backend: false,
            needs: None,
            stores_data: true,
            host_scope: None,
            per_host_keys: &[],
            file_keys: &[],
            directory_keys: &[],
            url_keys: &[],
            shared_data_keys: &[],
            repeatable_routes: &[],
        }
    }

    /// The names of a sharded system's sets, the main one first.
    pub fn sets(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.other_sets.iter().copied())
    }

    /// Whether a POST or PATCH to `path` may be repeated if it has an `Idempotency-Key`.
    #[must_use]
    pub fn accepts_key(&self, path: &str) -> bool {
        self.repeatable_routes.iter().any(|route| matches_route(route, path))
    }

    /// The paths with a POST or PATCH in an OpenAPI document that are not repeatable routes, sorted. For tests.
    #[doc(hidden)]
    #[must_use]
    pub fn unrepeatable_routes(&self, document: &str) -> Vec<String> {
        let document: serde_json::Value = serde_json::from_str(document).unwrap_or_default();
        let mut routes = Vec::new();
        for (path, operations) in document["paths"].as_object().into_iter().flatten() {
            let needs_key = operations["post"].is_object() || operations["patch"].is_object();
            if needs_key && !self.repeatable_routes.contains(&path.as_str()) {
                routes.push(path.clone());
            }
        }
        routes.sort();
        routes
    }
}

/// A `{parameter}` in `route` matches the rest of its segment, which must not be empty.
fn matches_route(route: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    for pattern in route.split('/') {
        let Some(segment) = segments.next() else { return false };
        let is_match = match pattern.split_once('{') {
            Some((prefix, _)) => segment.len() > prefix.len() && segment.starts_with(prefix),
            None => segment == pattern,
        };
        if !is_match {
            return false;
        }
    }
    segments.next().is_none()
}

/// All systems, sharded or not.
pub fn all() -> impl Iterator<Item = &'static Descriptor> {
    UNSHARDED.iter().chain(SHARDED)
}

/// The system that has the configuration section `name`.
#[must_use]
pub fn of_section(name: &str) -> Option<&'static Descriptor> {
    all().find(|system| system.name == name)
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
    fn route_matches_whole_segments() {
        for (route, path, is_match) in [
            ("/a/b", "/a/b", true),
            ("/a/b", "/a", false),
            ("/a/b", "/a/bc", false),
            ("/a/b", "/a/b/", false),
            ("/a/{id}", "/a/1", true),
            ("/a/{id}", "/a/", false),
            ("/a/{id}", "/a/1/token", false),
            ("/@{user}/b", "/@ada/b", true),
            ("/@{user}/b", "/invite/b", false),
        ] {
            assert_eq!(matches_route(route, path), is_match, "{route} {path}");
        }
    }

    #[test]
    fn lists_keep_the_released_orders() {
        assert_eq!(names::<6>(&["a"], &["z"]), ["a", "links", "chat", "graph", "feed", "z"]);
        assert_eq!(names_callers_first::<6>(&["a"], &["z"]), ["a", "links", "chat", "feed", "graph", "z"]);
    }
}
