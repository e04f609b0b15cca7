//! What each directive means for the translation. In a list of names, a final `*` matches any ending.

use std::collections::HashMap;
use std::sync::LazyLock;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Translated,
    /// Translated, and worth a warning even where it has no effect.
    AccessRule,
    /// Concerns only nginx's own processes, memory and sockets.
    Tuning,
    /// Has no equivalent, and restricts nothing. With advice.
    Omitted(&'static str),
    /// Produces a location's response in a way that has no equivalent.
    Handler,
    Unknown,
}

const NAMES: &[(Kind, &str)] = &[
    (
        Kind::Translated,
        "http stream server location upstream include listen server_name if set set_escape_uri rewrite return break \
      root alias index try_files default_type add_header expires client_max_body_size access_log keepalive_timeout \
      gzip gzip_types gzip_min_length gzip_comp_level gzip_static brotli_static limit_req limit_req_zone \
      proxy_pass proxy_set_header proxy_hide_header proxy_redirect proxy_buffering proxy_request_buffering \
      proxy_read_timeout proxy_connect_timeout proxy_timeout proxy_protocol grpc_pass grpc_set_header \
      auth_request_set auth_basic_user_file satisfy set_real_ip_from real_ip_header real_ip_recursive \
      ssl ssl_certificate ssl_certificate_key ssl_protocols ssl_client_certificate",
    ),
    (
        Kind::AccessRule,
        "allow deny auth_basic auth_request limit_except internal ssl_verify_client ssl_reject_handshake",
    ),
    (
        Kind::Tuning,
        "user pid daemon master_process worker_* events load_module error_log pcre_jit thread_pool env lock_file \
      sendfile* tcp_* aio* directio* output_buffers postpone_output read_ahead open_file_cache* open_log_file_cache \
      types_hash_* server_names_hash_* variables_hash_* map_hash_* proxy_headers_hash_* server_tokens \
      log_not_found log_subrequest rewrite_log uninitialized_variable_warn keepalive* lingering_* \
      reset_timedout_connection client_body_buffer_size client_body_temp_path client_body_in_* \
      client_header_buffer_size large_client_header_buffers connection_pool_size request_pool_size http2* zone \
      proxy_http_version proxy_buffers proxy_buffer_size proxy_busy_buffers_size proxy_temp_* \
      proxy_max_temp_file_size proxy_socket_keepalive proxy_pass_header proxy_ssl_server_name \
      proxy_ssl_session_reuse fastcgi_* uwsgi_* scgi_* gzip_vary gzip_buffers gzip_disable gzip_http_version \
      ssl_session_* ssl_buffer_size ssl_dhparam ssl_prefer_server_ciphers msie_*",
    ),
    (
        Kind::Handler,
        "fastcgi_pass uwsgi_pass scgi_pass memcached_pass stub_status empty_gif echo content_by_lua* js_content perl",
    ),
    (Kind::Omitted("there is no response cache"), "proxy_cache* proxy_no_cache proxy_store* slice"),
    (Kind::Omitted("there is no HTTP/3"), "http3* quic_*"),
    (Kind::Omitted("cipher suites and curves are fixed"), "ssl_ciphers ssl_ecdh_curve"),
    (Kind::Omitted("there is no OCSP stapling"), "ssl_stapling*"),
    (
        Kind::Omitted("a built-in table gives each file's media type"),
        "types charset* source_charset override_charset",
    ),
    (
        Kind::Omitted("errors keep their status and body; see balancer.error_page"),
        "error_page recursive_error_pages proxy_intercept_errors",
    ),
    (
        Kind::Omitted("its variable has no equivalent; each use that matters is listed"),
        "map geo geoip* split_clients",
    ),
    (Kind::Omitted("the system's resolver is used"), "resolver*"),
    (Kind::Omitted("the pool's retry policy applies instead"), "proxy_next_upstream*"),
    (Kind::Omitted("connections are not limited per client; see the route's bulkhead"), "limit_conn*"),
    (
        Kind::Omitted("idle_timeout and head_timeout apply instead"),
        "send_timeout proxy_send_timeout client_body_timeout client_header_timeout",
    ),
    (Kind::Omitted("the log is in the combined format"), "log_format"),
    (Kind::Omitted("a directory without an index file gets 403"), "autoindex* fancyindex*"),
    (
        Kind::Omitted("it has no equivalent"),
        "proxy_* grpc_* gzip_* gunzip* brotli* zstd* sub_filter* subs_filter* ssi* add_trailer add_before_body \
      add_after_body addition_types more_set_headers more_clear_headers limit_rate* limit_req_* mirror* etag \
      if_modified_since max_ranges absolute_redirect port_in_redirect server_name_in_redirect merge_slashes \
      chunked_transfer_encoding ignore_invalid_headers underscores_in_headers ssl_early_data ssl_conf_command \
      ssl_trusted_certificate ssl_verify_depth ssl_password_file ssl_preread auth_delay valid_referers userid* \
      dav_* create_full_put_path mp4* flv lua_* init_by_lua* init_worker_by_lua* log_by_lua* js_import js_path \
      otel_* opentracing* vhost_traffic_status* status_zone pagespeed mail rtmp",
    ),
];

static KINDS: LazyLock<HashMap<&'static str, Kind>> = LazyLock::new(|| {
    NAMES.iter().flat_map(|&(kind, names)| names.split(' ').map(move |name| (name, kind))).collect()
});

/// The name itself decides, or else the longest pattern.
pub(super) fn kind(name: &str) -> Kind {
    let by_pattern = || {
        let matching = KINDS
            .iter()
            .filter(|(pattern, _)| pattern.strip_suffix('*').is_some_and(|start| name.starts_with(start)));
        matching.max_by_key(|(pattern, _)| pattern.len()).map(|(_, kind)| *kind)
    };
    KINDS.get(name).copied().or_else(by_pattern).unwrap_or(Kind::Unknown)
}
