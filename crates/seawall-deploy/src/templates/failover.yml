    # A failover begins this many seconds after the primary's last sign of life. It is the minimum: Patroni asks for
    # a session of half as long, and the registry, like Consul, grants no less than 10 s.
    ttl: 20
    # Commits on a new primary wait until the remaining standby follows it, which takes up to one loop.
    loop_wait: 1
    retry_timeout: 6
    # Patroni makes one standby synchronous, promotes only that one, and gives its role to the other if it fails.
    # No host has the tag nosync, which would rule that out.
    synchronous_mode: true
    synchronous_node_count: 1
    # Without a standby, commits wait instead of being acknowledged with one copy.
    synchronous_mode_strict: true
    # The synchronous standby has every acknowledged commit, so lag is no reason to leave the cluster without a primary.
    maximum_lag_on_failover: 1073741824
    # A crashed server gets this many seconds to recover in place before a standby takes over.
    primary_start_timeout: 15
    # Without the registry, the primary stays as long as it reaches all other members.
    failsafe_mode: true
