//! What a few requests cannot show.

use super::{directory, import_file};

#[test]
fn directives_become_their_keys() {
    let cases: [(&str, &[&str]); 8] = [
        (
            "server { root /www; charset utf-8; error_page 404 /404.html; location = /404.html { internal; } }",
            &["not_found = \"/404.html\"", "charset = \"utf-8\""],
        ),
        (
            "server { root /www; location / { try_files $uri /index.html; }
                      location = /index.html { add_header Cache-Control no-store; } }",
            &["cache-control = \"no-cache\""],
        ),
        (
            "upstream app { least_conn; server a:1 weight=3 max_conns=4; server b backup; }
             server { location / { proxy_pass http://app; } }",
            &[
                "least-connections",
                "weight = 3",
                "in_flight_max = 4",
                "queue_max = 0",
                "b:80",
                "backup = true",
            ],
        ),
        (
            "server { location / { proxy_pass http://unix:/run/app.sock:/v1/; proxy_read_timeout 45; } }",
            &[
                "\"unix:/run/app.sock\"",
                "replace_prefix = \"/v1/\"",
                "\"45s\"",
                "\"1MiB\"",
                "buffer_response = true",
            ],
        ),
        (
            "server { location / { grpc_pass grpcs://app; grpc_ssl_verify on; grpc_ssl_trusted_certificate /ca; } }",
            &["app:443", "http2", "ca_file = \"/ca\"", "insecure_skip_verify = false"],
        ),
        (
            "limit_req_zone $binary_remote_addr zone=z:1m rate=7r/m; access_log /log;
             server { listen 8081; limit_req zone=z burst=5; }",
            &["7/m", "burst = 6", "combined", "127.0.0.1:8082"],
        ),
        (
            "server { listen 443 ssl; ssl_certificate /c; ssl_certificate_key /k; ssl_protocols TLSv1.3;
                      ssl_verify_client on; ssl_client_certificate /ca; }",
            &["tls_versions = [\"1.3\"]", "client_auth = \"required\"", "client_ca_file = \"/ca\""],
        ),
        (
            "stream { allow 10.0.0.0/8; deny all; server { listen 5432; proxy_pass db:5432; } }",
            &["\"tcp\"", "allow = [\"10.0.0.0/8\"]", "deny = [\"all\"]", "route = []"],
        ),
    ];

    for (text, parts) in cases {
        let toml = import_file(&directory(&[("nginx.conf", text)]), "nginx.conf").toml;
        for part in parts {
            assert!(toml.contains(*part), "{part} is not in {toml}");
        }
    }
}

#[test]
fn locations_share_the_limit_of_their_upstream() {
    let text = "upstream app { server a:1 max_conns=4; }
                server { location /a { proxy_pass http://app; proxy_connect_timeout 7; }
                         location /b { proxy_pass http://app; } }";
    let toml = import_file(&directory(&[("nginx.conf", text)]), "nginx.conf").toml;

    assert_eq!(toml.matches("in_flight_max = 4").count(), 1, "{toml}");
    assert!(toml.contains("connect_timeout = \"7s\""), "{toml}");
}
