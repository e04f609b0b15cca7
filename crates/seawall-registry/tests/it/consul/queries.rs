//! Prepared queries.

use crate::harness::registry;

#[tokio::test]
async fn prepared_queries_equal_consuls_except_where_documented() {
    let registry = registry().await;
    super::assert_like_consul("queries", "", registry.addr).await;
}
