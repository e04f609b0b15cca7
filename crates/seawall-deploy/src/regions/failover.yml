    # The leader key is the lease under which a primary takes writes. A primary that cannot renew it for retry_timeout
    # stops, which is before any other can be promoted: Patroni requires loop_wait + 2 * retry_timeout <= ttl.
    ttl: {ttl}
    loop_wait: 1
    # Outlasts a stall of 10 s.
    retry_timeout: 12
    # With a global registry this must stay off, or a region that is cut off would keep its primary.
    failsafe_mode: {failsafe}
    # In a standby cluster these apply once it is promoted. Across regions, the count is more than any region has
    # standbys, so that one of them is remote. Strict mode needs two servers to remain after a loss.
    synchronous_mode: {synchronous_mode}
    synchronous_node_count: {synchronous_node_count}
    synchronous_mode_strict: {synchronous_mode_strict}
    # Lag is no reason to leave the cluster without a leader.
    maximum_lag_on_failover: 1073741824
    # A crashed server gets this many seconds to recover in place before a standby takes over.
    primary_start_timeout: 15
