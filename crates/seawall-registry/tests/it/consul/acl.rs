//! The ACL API against a Consul with ACLs on, and against one without.

use super::assert_like_consul;

#[tokio::test]
async fn acl_responses_equal_consuls_except_where_documented() {
    let registry = crate::acl::secured(None, false).await;
    // The default token only lets the test see that Consul is ready: every request of the script has its own.
    let settings = r#"primary_datacenter="dc1"
        acl{enabled=true default_policy="deny" tokens{master="root" agent="root" default="root"}}"#;
    assert_like_consul("acl", settings, registry.addr).await;
}

#[tokio::test]
async fn registry_without_tokens_responds_like_consul_without_acls() {
    assert_like_consul("acl-off", "", crate::harness::registry().await.addr).await;
}
