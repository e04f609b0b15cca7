//! Former names of the presets.

use crate::signal::{Latency, Share, Spike};
use crate::{Mono, breaker, degradation, inflight, rate, retry, shed};

#[doc(hidden)]
impl breaker::Policy {
    #[deprecated = "use `failure_count`"]
    pub fn s0_chat() -> breaker::Policy {
        Self::failure_count()
    }

    #[deprecated = "use `failure_count_slow_close`"]
    pub fn s1_feed() -> breaker::Policy {
        Self::failure_count_slow_close()
    }

    #[deprecated = "use `consecutive_failures`"]
    pub fn s2_links() -> breaker::Policy {
        Self::consecutive_failures()
    }

    #[deprecated = "use `failure_ratio`"]
    pub fn s3_balancer() -> breaker::Policy {
        Self::failure_ratio()
    }

    #[deprecated = "use `ratio_or_consecutive`"]
    pub fn s4_registry() -> breaker::Policy {
        Self::ratio_or_consecutive()
    }

    #[deprecated = "use `fixed_open`"]
    pub fn verbatim(self) -> breaker::Policy {
        self.fixed_open()
    }
}

#[doc(hidden)]
impl degradation::Policy {
    #[deprecated = "use `chat_load`"]
    pub fn s0_chat() -> degradation::Policy {
        Self::chat_load()
    }

    #[deprecated = "use `chat_manual`"]
    pub fn s0_chat_verbatim() -> degradation::Policy {
        Self::chat_manual()
    }

    #[deprecated = "use `feed_dependencies`"]
    pub fn s1_feed() -> degradation::Policy {
        Self::feed_dependencies()
    }

    #[deprecated = "use `feed_immediate`"]
    pub fn s1_feed_verbatim() -> degradation::Policy {
        Self::feed_immediate()
    }

    #[deprecated = "use `shard_errors`"]
    pub fn s1_shard() -> degradation::Policy {
        Self::shard_errors()
    }

    #[deprecated = "use `balancer_incidents`"]
    pub fn s3_balancer() -> degradation::Policy {
        Self::balancer_incidents()
    }

    #[deprecated = "use `discovery_fail_open`"]
    pub fn s4_client() -> degradation::Policy {
        Self::discovery_fail_open()
    }

    #[deprecated = "use `discovery_fail_closed`"]
    pub fn s4_client_closed() -> degradation::Policy {
        Self::discovery_fail_closed()
    }

    #[deprecated = "use `discovery_fail_fast`"]
    pub fn s4_client_closed_verbatim() -> degradation::Policy {
        Self::discovery_fail_fast()
    }
}

#[doc(hidden)]
impl inflight::Policy {
    #[deprecated = "use `in_flight_100`"]
    pub fn s3_service_a() -> inflight::Policy {
        Self::in_flight_100()
    }

    #[deprecated = "use `in_flight_50`"]
    pub fn s3_service_b() -> inflight::Policy {
        Self::in_flight_50()
    }
}

#[doc(hidden)]
impl rate::Policy {
    #[deprecated = "use `reconnect`"]
    pub fn s0_reconnect() -> rate::Policy {
        Self::reconnect()
    }
}

#[doc(hidden)]
impl retry::Policy {
    #[deprecated = "use `fast_read`"]
    pub fn s1_read() -> retry::Policy {
        Self::fast_read()
    }

    #[deprecated = "use `idempotent_write`"]
    pub fn s1_write() -> retry::Policy {
        Self::idempotent_write()
    }

    #[deprecated = "use `server_error`"]
    pub fn s3_request() -> retry::Policy {
        Self::server_error()
    }

    #[deprecated = "use `connect_failure`"]
    pub fn s3_connect() -> retry::Policy {
        Self::connect_failure()
    }

    #[deprecated = "use `timeout_once`"]
    pub fn s3_timeout() -> retry::Policy {
        Self::timeout_once()
    }

    #[deprecated = "use `discovery`"]
    pub fn s4_discovery() -> retry::Policy {
        Self::discovery()
    }

    #[deprecated = "use `fast_read_low_jitter`"]
    pub fn s1_read_verbatim() -> retry::Policy {
        Self::fast_read_low_jitter()
    }

    #[deprecated = "use `idempotent_write_low_jitter`"]
    pub fn s1_write_verbatim() -> retry::Policy {
        Self::idempotent_write_low_jitter()
    }

    #[deprecated = "use `server_error_low_jitter`"]
    pub fn s3_request_verbatim() -> retry::Policy {
        Self::server_error_low_jitter()
    }

    #[deprecated = "use `discovery_no_jitter`"]
    pub fn s4_discovery_verbatim() -> retry::Policy {
        Self::discovery_no_jitter()
    }
}

#[doc(hidden)]
impl shed::Policy {
    #[deprecated = "use `priority_default`"]
    pub fn s0_chat() -> shed::Policy {
        Self::priority_default()
    }
}

#[doc(hidden)]
impl Share {
    #[deprecated = "use `feed_cache_hits`"]
    pub fn s1_feed_cache() -> Share {
        Self::feed_cache_hits()
    }

    #[deprecated = "use `graph_errors`"]
    pub fn s1_graph() -> Share {
        Self::graph_errors()
    }
}

#[doc(hidden)]
impl Latency {
    #[deprecated = "use `ranking_p95`"]
    pub fn s1_ranking() -> Latency {
        Self::ranking_p95()
    }
}

#[doc(hidden)]
impl Spike {
    #[deprecated = "use `balancer_requests`"]
    pub fn s3_requests(now: Mono) -> Spike {
        Self::balancer_requests(now)
    }
}
