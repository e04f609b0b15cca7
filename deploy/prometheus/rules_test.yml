# Run with `promtool test rules rules_test.yml`. Each alert is tested on three instances: healthy (a), above the warning
# threshold (b) and above the critical threshold (c).

rule_files: [rules.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - {series: 'seawall_agent_in_sync{instance="a"}', values: '1x27 0x13'}
      - {series: 'seawall_agent_in_sync{instance="b"}', values: '0x40'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallAgentOutOfSync", instance="b"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'seawall_links_holds_total{instance="a"}', values: '3x40'}
      - {series: 'seawall_links_holds_total{instance="b"}', values: '3x20 4x20'}
      - {series: 'seawall_links_blocklist_rejected{instance="a"}', values: '0x27 1x13'}
      - {series: 'seawall_links_blocklist_rejected{instance="b"}', values: '1x40'}
      - {series: 'seawall_links_reputation_rechecks_failed_total{instance="a"}', values: '0x5 1x35'}
      - {series: 'seawall_links_reputation_rechecks_failed_total{instance="b"}', values: '0+1x40'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallLinksHeld", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallBlocklist", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallReputation", instance="b"}', value: 1}

  - interval: 1m
    input_series:
      # Requests complete within 0.2 s, 0.5 s and 1 s.
      - {series: 'seawall_links_http_request_seconds_bucket{instance="a", le="0.2"}', values: '0+600x40'}
      - {series: 'seawall_links_http_request_seconds_bucket{instance="a", le="0.5"}', values: '0+600x40'}
      - {series: 'seawall_links_http_request_seconds_bucket{instance="a", le="1.0"}', values: '0+600x40'}
      - {series: 'seawall_links_http_request_seconds_bucket{instance="a", le="+Inf"}', values: '0+600x40'}
      - {series: 'seawall_chat_http_request_seconds_bucket{instance="b", le="0.2"}', values: '0x40'}
      - {series: 'seawall_chat_http_request_seconds_bucket{instance="b", le="0.5"}', values: '0+600x40'}
      - {series: 'seawall_chat_http_request_seconds_bucket{instance="b", le="1.0"}', values: '0+600x40'}
      - {series: 'seawall_chat_http_request_seconds_bucket{instance="b", le="+Inf"}', values: '0+600x40'}
      - {series: 'seawall_feed_http_request_seconds_bucket{instance="c", le="0.2"}', values: '0x40'}
      - {series: 'seawall_feed_http_request_seconds_bucket{instance="c", le="0.5"}', values: '0x40'}
      - {series: 'seawall_feed_http_request_seconds_bucket{instance="c", le="1.0"}', values: '0+600x40'}
      - {series: 'seawall_feed_http_request_seconds_bucket{instance="c", le="+Inf"}', values: '0+600x40'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallLatency", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallLatency", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallLatency", instance="c", severity="critical"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'seawall_links_http_requests_total{instance="a", class="3xx"}', values: '0+1000x40'}
      - {series: 'seawall_links_http_requests_total{instance="a", class="5xx"}', values: '0+5x40'}
      - {series: 'seawall_links_http_requests_total{instance="b", class="3xx"}', values: '0+97x40'}
      - {series: 'seawall_links_http_requests_total{instance="b", class="5xx"}', values: '0+3x40'}
      - {series: 'seawall_links_http_requests_total{instance="c", class="3xx"}', values: '0+90x40'}
      - {series: 'seawall_links_http_requests_total{instance="c", class="5xx"}', values: '0+10x40'}
      # One failure in two requests does not alert on an idle instance.
      - {series: 'seawall_links_http_requests_total{instance="idle", class="3xx"}', values: '0x26 1x14'}
      - {series: 'seawall_links_http_requests_total{instance="idle", class="5xx"}', values: '0x26 1x14'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallErrors", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallErrors", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallErrors", instance="c", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallErrorBudget", severity="critical"}', value: 1}

  - interval: 1m
    input_series:
      # Each instance has 2 cores and a 4 GB memory limit.
      - {series: 'process_cpu_seconds_total{instance="a"}', values: '0+60x40'}
      - {series: 'process_cpu_seconds_total{instance="b"}', values: '0+96x40'}
      - {series: 'process_cpu_seconds_total{instance="c"}', values: '0+114x40'}
      - {series: 'process_cpu_cores{instance="a"}', values: '2x40'}
      - {series: 'process_cpu_cores{instance="b"}', values: '2x40'}
      - {series: 'process_cpu_cores{instance="c"}', values: '2x40'}
      - {series: 'process_resident_memory_bytes{instance="a"}', values: '3e9x40'}
      - {series: 'process_resident_memory_bytes{instance="b"}', values: '3.4e9x40'}
      - {series: 'process_resident_memory_bytes{instance="c"}', values: '3.9e9x40'}
      - {series: 'process_memory_max_bytes{instance="a"}', values: '4e9x40'}
      - {series: 'process_memory_max_bytes{instance="b"}', values: '4e9x40'}
      - {series: 'process_memory_max_bytes{instance="c"}', values: '4e9x40'}
      # Another program's CPU metric must not trigger the alert.
      - {series: 'process_cpu_seconds_total{instance="other"}', values: '0+600x40'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallProcessor", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallProcessor", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallProcessor", instance="c", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallMemory", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallMemory", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallMemory", instance="c", severity="critical"}', value: 1}

  - interval: 1m
    input_series:
      # A hit ratio of 95 % from the in-process cache and Redis together.
      - {series: 'seawall_links_redirects_total{instance="a", tier="app"}', values: '0+40x40'}
      - {series: 'seawall_links_redirects_total{instance="a", tier="redis"}', values: '0+55x40'}
      - {series: 'seawall_links_redirects_total{instance="a", tier="source"}', values: '0+5x40'}
      - {series: 'seawall_links_redirects_total{instance="a", tier=""}', values: '0+500x40'}
      # 40 of 100 lookups reach the database.
      - {series: 'seawall_graph_cache_hits_total{instance="b", cache="follower"}', values: '0+50x40'}
      - {series: 'seawall_graph_cache_misses_total{instance="b", cache="follower"}', values: '0+50x40'}
      - {series: 'seawall_graph_cache_hits_total{instance="b", cache="leader"}', values: '0+10x40'}
      - {series: 'seawall_graph_cache_misses_total{instance="b", cache="leader"}', values: '0+40x40'}
      - {series: 'seawall_feed_cache_hits_total{instance="c"}', values: '0+40x40'}
      - {series: 'seawall_feed_cache_misses_total{instance="c"}', values: '0+60x40'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallCacheHits", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallCacheHits", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallCacheHits", instance="c", severity="critical"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'seawall_store_standby_lag_seconds_bucket{instance="a", le="1.0"}', values: '0+60x40'}
      - {series: 'seawall_store_standby_lag_seconds_bucket{instance="a", le="5.0"}', values: '0+60x40'}
      - {series: 'seawall_store_standby_lag_seconds_bucket{instance="a", le="10.0"}', values: '0+60x40'}
      - {series: 'seawall_store_standby_lag_seconds_bucket{instance="a", le="+Inf"}', values: '0+60x40'}
      - {series: 'seawall_store_standby_lag_seconds_bucket{instance="b", le="1.0"}', values: '0x40'}
      - {series: 'seawall_store_standby_lag_seconds_bucket{instance="b", le="5.0"}', values: '0+60x40'}
      - {series: 'seawall_store_standby_lag_seconds_bucket{instance="b", le="10.0"}', values: '0+60x40'}
      - {series: 'seawall_store_standby_lag_seconds_bucket{instance="b", le="+Inf"}', values: '0+60x40'}
      - {series: 'seawall_store_standby_lag_seconds_bucket{instance="c", le="1.0"}', values: '0x40'}
      - {series: 'seawall_store_standby_lag_seconds_bucket{instance="c", le="5.0"}', values: '0x40'}
      - {series: 'seawall_store_standby_lag_seconds_bucket{instance="c", le="10.0"}', values: '0+60x40'}
      - {series: 'seawall_store_standby_lag_seconds_bucket{instance="c", le="+Inf"}', values: '0+60x40'}
      # Busy seconds of four connections, out of 240 per minute. An idle shard does not hide a busy one.
      - {series: 'seawall_store_readers_busy_seconds_total{instance="a", shard="links-0"}', values: '0+100x40'}
      - {series: 'seawall_store_readers{instance="a", shard="links-0"}', values: '4x40'}
      - {series: 'seawall_store_readers_busy_seconds_total{instance="b", shard="links-0"}', values: '0+200x40'}
      - {series: 'seawall_store_readers{instance="b", shard="links-0"}', values: '4x40'}
      - {series: 'seawall_store_readers_busy_seconds_total{instance="c", shard="links-0"}', values: '0+235x40'}
      - {series: 'seawall_store_readers{instance="c", shard="links-0"}', values: '4x40'}
      - {series: 'seawall_store_readers_busy_seconds_total{instance="c", shard="links-1"}', values: '0x40'}
      - {series: 'seawall_store_readers{instance="c", shard="links-1"}', values: '4x40'}
      # A shard that a rollback has just closed.
      - {series: 'seawall_store_readers_busy_seconds_total{instance="a", shard="links-1"}', values: '0+10x27 270x12'}
      - {series: 'seawall_store_readers{instance="a", shard="links-1"}', values: '4x26 0x13'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallReplicationLag", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallReplicationLag", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallReplicationLag", instance="c", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallDatabaseConnections", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallDatabaseConnections", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallDatabaseConnections", instance="c", severity="critical"}', value: 1}

  - interval: 1m
    input_series:
      # Within the bound, beyond it for one scrape, and for longer.
      - {series: 'seawall_store_region_lag_exceeded{instance="a", database="db", region="west"}', values: '0x10'}
      - {series: 'seawall_store_region_lag_exceeded{instance="b", database="db", region="west"}', values: '0x9 1'}
      - {series: 'seawall_store_region_lag_exceeded{instance="c", database="db", region="west"}', values: '0x5 1x4'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="SeawallRegionLag", instance="c", severity="critical"}', value: 1}

  - interval: 1m
    input_series:
      # Never, lately, long ago, while starting, and long before the first scrape.
      - {series: 'seawall_store_history_changes_total{instance="a"}', values: '0x120'}
      - {series: 'seawall_store_history_changes_total{instance="b"}', values: '0x100 1x19'}
      - {series: 'seawall_store_history_changes_total{instance="c"}', values: '0x10 1x109'}
      - {series: 'seawall_store_history_changes_total{instance="d"}', values: '_x100 1x20'}
      - {series: 'process_start_time_seconds{instance="d"}', values: '_x100 5990x20'}
      - {series: 'seawall_store_history_changes_total{instance="e"}', values: '_x100 1x20'}
      - {series: 'process_start_time_seconds{instance="e"}', values: '_x100 0x20'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 110m
        exp_samples:
          - {labels: '{alertname="SeawallLostCommits", instance="b", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallLostCommits", instance="d", severity="critical"}', value: 1}

  - interval: 1m
    input_series:
      # RESP. On instance a, every command that waits is slow, but only 1 % of commands wait.
      - {series: 'seawall_graph_resp_commands_total{instance="a"}', values: '0+1000x40'}
      - {series: 'seawall_graph_resp_failures_total{instance="a"}', values: '0+5x40'}
      - {series: 'seawall_graph_resp_wait_seconds_count{instance="a"}', values: '0+10x40'}
      - {series: 'seawall_graph_resp_wait_seconds_bucket{instance="a", le="0.2"}', values: '0+0x40'}
      - {series: 'seawall_graph_resp_wait_seconds_bucket{instance="a", le="0.5"}', values: '0+0x40'}
      - {series: 'seawall_graph_resp_wait_seconds_bucket{instance="a", le="1.0"}', values: '0+10x40'}
      - {series: 'seawall_graph_resp_wait_seconds_bucket{instance="a", le="+Inf"}', values: '0+10x40'}
      - {series: 'seawall_graph_resp_commands_total{instance="b"}', values: '0+1000x40'}
      - {series: 'seawall_graph_resp_failures_total{instance="b"}', values: '0+30x40'}
      - {series: 'seawall_graph_resp_wait_seconds_count{instance="b"}', values: '0+100x40'}
      - {series: 'seawall_graph_resp_wait_seconds_bucket{instance="b", le="0.2"}', values: '0+0x40'}
      - {series: 'seawall_graph_resp_wait_seconds_bucket{instance="b", le="0.5"}', values: '0+100x40'}
      - {series: 'seawall_graph_resp_wait_seconds_bucket{instance="b", le="1.0"}', values: '0+100x40'}
      - {series: 'seawall_graph_resp_wait_seconds_bucket{instance="b", le="+Inf"}', values: '0+100x40'}
      - {series: 'seawall_graph_resp_commands_total{instance="c"}', values: '0+1000x40'}
      - {series: 'seawall_graph_resp_failures_total{instance="c"}', values: '0+100x40'}
      - {series: 'seawall_graph_resp_wait_seconds_count{instance="c"}', values: '0+500x40'}
      - {series: 'seawall_graph_resp_wait_seconds_bucket{instance="c", le="0.2"}', values: '0+0x40'}
      - {series: 'seawall_graph_resp_wait_seconds_bucket{instance="c", le="0.5"}', values: '0+0x40'}
      - {series: 'seawall_graph_resp_wait_seconds_bucket{instance="c", le="1.0"}', values: '0+500x40'}
      - {series: 'seawall_graph_resp_wait_seconds_bucket{instance="c", le="+Inf"}', values: '0+500x40'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallLatency", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallLatency", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallLatency", instance="c", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallErrors", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallErrors", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallErrors", instance="c", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallErrorBudget", severity="critical"}', value: 1}

  - interval: 1m
    input_series:
      # Certificates that expire in 30, 10 and 2 days, and a balancer without any.
      - {series: 'seawall_balancer_certificate_expiry_timestamp_seconds{instance="a"}', values: '2592000+0x40'}
      - {series: 'seawall_balancer_certificate_expiry_timestamp_seconds{instance="b"}', values: '2592000+0x40'}
      - {series: 'seawall_balancer_tls_certificate_expiry_timestamp_seconds{instance="b"}', values: '864000+0x40'}
      - {series: 'seawall_balancer_certificate_expiry_timestamp_seconds{instance="c"}', values: '172800+0x40'}
      - {series: 'seawall_balancer_certificate_expiry_timestamp_seconds{instance="d"}', values: '0+0x40'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallCertificateExpiry", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallCertificateExpiry", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallCertificateExpiry", instance="c", severity="critical"}', value: 1}

  - interval: 4m
    input_series:
      - {series: 'seawall_backup_archived_timestamp_seconds{instance="a"}', values: '0+240x20'}
      - {series: 'seawall_backup_archived_timestamp_seconds{instance="b"}', values: '0x20'}
      - {series: 'seawall_backup_verified_timestamp_seconds{instance="a"}', values: '-86400x20'}
      - {series: 'seawall_backup_verified_timestamp_seconds{instance="c"}', values: '-180000x20'}
      - {series: 'seawall_backup_uncovered_parts{instance="a"}', values: '0x20'}
      - {series: 'seawall_backup_uncovered_parts{instance="e"}', values: '1x20'}
      - {series: 'seawall_backup_verify_problems{instance="f"}', values: '1x20'}
      - {series: 'seawall_backup_failures_total{instance="a", operation="archive"}', values: '0+1x20'}
      - {series: 'seawall_backup_failures_total{instance="d", operation="verify"}', values: '0+1x20'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="SeawallBackupBehind", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallBackupIncomplete", instance="e"}', value: 1}
          - {labels: '{alertname="SeawallBackupIncomplete", instance="f"}', value: 1}
          - {labels: '{alertname="SeawallBackupUnverified", instance="c"}', value: 1}
          - {labels: '{alertname="SeawallBackupFailing", instance="d"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'seawall_balancer_spike_active{instance="a"}', values: '0x40'}
      - {series: 'seawall_balancer_spike_active{instance="b"}', values: '0x20 1x20'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallTrafficSpike", instance="b", severity="warning"}', value: 1}

  - name: history tier
    interval: 1m
    input_series:
      - {series: 'seawall_chat_history_nodes{instance="a"}', values: '3x40'}
      - {series: 'seawall_chat_history_nodes_up{instance="a"}', values: '3x35 2x5'}
      - {series: 'seawall_chat_history_nodes{instance="b"}', values: '3x40'}
      - {series: 'seawall_chat_history_nodes_up{instance="b"}', values: '2x40'}
      - {series: 'seawall_chat_history_stalled{instance="c"}', values: '1x40'}
      - {series: 'seawall_chat_history_unavailable{instance="d"}', values: '0x40'}
      - {series: 'seawall_chat_history_damaged{instance="d"}', values: '1x40'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="SeawallChatHistory", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallChatHistory", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallChatHistory", instance="d", severity="critical"}', value: 1}

  - name: balancer certificates
    interval: 1m
    input_series:
      - {series: 'seawall_balancer_files_rejected{instance="a"}', values: '0x38 1x2'}
      - {series: 'seawall_balancer_files_rejected{instance="b"}', values: '1x40'}
      - {series: 'seawall_balancer_acme_certificates_missing{instance="a"}', values: '0x30 2x10'}
      - {series: 'seawall_balancer_acme_registry_down{instance="a"}', values: '0x40'}
      - {series: 'seawall_balancer_acme_certificates_missing{instance="b"}', values: '1x40'}
      - {series: 'seawall_balancer_acme_registry_down{instance="b"}', values: '0x40'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="SeawallBalancerFiles", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallAcme", instance="b", severity="warning"}', value: 1}

  - name: balancer configuration
    interval: 1m
    input_series:
      - {series: 'seawall_balancer_config_rejected{instance="a"}', values: '0x90'}
      - {series: 'seawall_balancer_config_registry_down{instance="a"}', values: '0x90'}
      - {series: 'seawall_balancer_config_rejected{instance="b"}', values: '0x60 1x30'}
      - {series: 'seawall_balancer_config_registry_down{instance="b"}', values: '0x90'}
      - {series: 'seawall_balancer_config_rejected{instance="c"}', values: '0x90'}
      - {series: 'seawall_balancer_config_registry_down{instance="c"}', values: '1x90'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="SeawallBalancerConfig", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallBalancerConfig", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallBalancerConfig", instance="c", severity="critical"}', value: 1}

  - name: silent gossip nodes
    interval: 1m
    input_series:
      - {series: 'seawall_registry_gossip_silent_members{instance="a"}', values: '0x5 1x5'}
      - {series: 'seawall_registry_gossip_silent_members{instance="healed"}', values: '1x5 0x5'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="SeawallGossipSilent", instance="a", severity="warning"}', value: 1}

  - name: self-preservation
    interval: 1m
    input_series:
      - {series: 'seawall_registry_self_preservation_groups{instance="a", kind="zone"}', values: '0x10'}
      - {series: 'seawall_registry_self_preservation_groups{instance="b", kind="zone"}', values: '0x5 1x5'}
      - {series: 'seawall_registry_self_preservation_groups{instance="b", kind="service"}', values: '0x5 2x5'}
      - {series: 'seawall_registry_self_preservation_groups{instance="ended", kind="zone"}', values: '1x5 0x5'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="SeawallSelfPreservation", instance="b", severity="warning"}', value: 1}

  - name: one process dies, then all of them
    interval: 1m
    input_series:
      - {series: 'seawall_build_info{instance="a"}', values: '1x20 stale'}
      - {series: 'up{instance="a"}', values: '1x20 0x20'}
      - {series: 'seawall_build_info{instance="b"}', values: '1x5 stale'}
      - {series: 'up{instance="b"}', values: '1x5 0x35'}
      - {series: 'up{instance="other"}', values: '0x40'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="SeawallDown", instance="b", severity="critical"}', value: 1}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallDown", instance="a", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallDown", instance="b", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallAbsent", severity="critical"}', value: 1}

  - name: other datacenters
    interval: 1m
    input_series:
      - {series: 'seawall_registry_datacenter_up{instance="a", peer="dc2"}', values: '1x9 0'}
      - {series: 'seawall_registry_datacenter_up{instance="a", peer="dc3"}', values: '1x5 0x4'}
      - {series: 'seawall_registry_acl_replication_age_seconds{instance="a"}', values: '32x10'}
      - {series: 'seawall_registry_acl_replication_age_seconds{instance="b"}', values: '0+60x10'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertstate="firing", alertname="SeawallAclReplication"})
        eval_time: 10m
        exp_samples:
          - {labels: '{instance="b"}', value: 1}
      - expr: count by (peer) (ALERTS{alertstate="firing", alertname="SeawallDatacenter"})
        eval_time: 10m
        exp_samples:
          - {labels: '{peer="dc3"}', value: 1}

  - name: quorum, readiness and open files
    interval: 1m
    input_series:
      - {series: 'seawall_registry_failure_tolerance{instance="a"}', values: '1x40'}
      - {series: 'seawall_registry_is_leader{instance="a"}', values: '1x40'}
      - {series: 'seawall_registry_has_leader{instance="a"}', values: '1x40'}
      - {series: 'seawall_registry_voters{instance="a"}', values: '3x40'}
      - {series: 'seawall_registry_failure_tolerance{instance="alone"}', values: '0x40'}
      - {series: 'seawall_registry_is_leader{instance="alone"}', values: '1x40'}
      - {series: 'seawall_registry_has_leader{instance="alone"}', values: '1x40'}
      - {series: 'seawall_registry_voters{instance="alone"}', values: '1x40'}
      - {series: 'seawall_registry_failure_tolerance{instance="b"}', values: '0x40'}
      - {series: 'seawall_registry_is_leader{instance="b"}', values: '1x40'}
      - {series: 'seawall_registry_has_leader{instance="b"}', values: '1x40'}
      - {series: 'seawall_registry_voters{instance="b"}', values: '3x40'}
      - {series: 'seawall_registry_failure_tolerance{instance="c"}', values: '0x40'}
      - {series: 'seawall_registry_is_leader{instance="c"}', values: '0x40'}
      - {series: 'seawall_registry_has_leader{instance="c"}', values: '0x40'}
      - {series: 'seawall_registry_voters{instance="c"}', values: '3x40'}
      - {series: 'seawall_build_info{instance="a"}', values: '1x40'}
      - {series: 'seawall_build_info{instance="b"}', values: '1x40'}
      - {series: 'seawall_links_ready{instance="a"}', values: '1x40'}
      - {series: 'seawall_graph_ready{instance="c"}', values: '0x40'}
      - {series: 'process_open_fds{instance="a"}', values: '700x40'}
      - {series: 'process_max_fds{instance="a"}', values: '1000x40'}
      - {series: 'process_open_fds{instance="b"}', values: '900x40'}
      - {series: 'process_max_fds{instance="b"}', values: '1000x40'}
      - {series: 'process_open_fds{instance="other"}', values: '900x40'}
      - {series: 'process_max_fds{instance="other"}', values: '1000x40'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallQuorum", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallQuorum", instance="c", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallNotReady", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallOpenFiles", instance="b", severity="warning"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'seawall_registry_check_runs_total{instance="a"}', values: '0+100x40'}
      - {series: 'seawall_registry_check_runs_late_total{instance="a"}', values: '0+5x40'}
      - {series: 'seawall_registry_check_runs_inconclusive_total{instance="a"}', values: '0+0x40'}
      - {series: 'seawall_registry_check_runs_total{instance="b"}', values: '0+100x40'}
      - {series: 'seawall_registry_check_runs_late_total{instance="b"}', values: '0+20x40'}
      - {series: 'seawall_registry_check_runs_inconclusive_total{instance="b"}', values: '0+0x40'}
      - {series: 'seawall_registry_check_runs_total{instance="c"}', values: '0+100x40'}
      - {series: 'seawall_registry_check_runs_late_total{instance="c"}', values: '0+0x40'}
      - {series: 'seawall_registry_check_runs_inconclusive_total{instance="c"}', values: '0+20x40'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallChecksBehind", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallChecksBehind", instance="c", severity="warning"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'seawall_links_outbox_pending_age_seconds{instance="a"}', values: '10x40'}
      - {series: 'seawall_links_outbox_failed_messages{instance="a"}', values: '0x40'}
      - {series: 'seawall_links_outbox_dropped_total{instance="a"}', values: '7x40'}
      - {series: 'seawall_links_outbox_pending_age_seconds{instance="b"}', values: '0+60x40'}
      - {series: 'seawall_links_outbox_failed_messages{instance="b"}', values: '1x40'}
      - {series: 'seawall_links_outbox_dropped_total{instance="c"}', values: '0+1x40'}
      - {series: 'seawall_chat_outbox_pending_messages{instance="a"}', values: '3x40'}
      - {series: 'seawall_chat_outbox_pending_age_seconds{instance="a"}', values: '0+60x40'}
      - {series: 'seawall_chat_outbox_pending_messages{instance="b"}', values: '500x40'}
      - {series: 'seawall_chat_outbox_pending_age_seconds{instance="b"}', values: '0+60x40'}
      - {series: 'seawall_chat_outbox_failed_messages{instance="c"}', values: '500x40'}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallPushFailing", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallPushFailing", instance="c", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallMessagesDelayed", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallMessagesLost", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallMessagesLost", instance="c", severity="warning"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'seawall_graph_audit_violations_total{instance="a", cache="follower", after="10s"}', values: '3x40'}
      - {series: 'seawall_graph_audit_violations_total{instance="b", cache="follower", after="10s"}', values: '0x25 1x15'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallGraphStaleCache", instance="b"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'seawall_links_analytics_failing{instance="a"}', values: '0x29 1x11'}
      - {series: 'seawall_links_analytics_failing{instance="b"}', values: '1x40'}
      - {series: 'seawall_chat_cache_redis_up{instance="a"}', values: '1x28 0x12'}
      - {series: 'seawall_chat_cache_redis_up{instance="b"}', values: '0x40'}
      - {series: 'seawall_links_geo_reload_failing{instance="a"}', values: '0x20 1x20'}
      - {series: 'seawall_links_geo_reload_failing{instance="b"}', values: '1x40'}
      - {series: 'seawall_links_shards_behind{instance="a"}', values: '0x40'}
      - {series: 'seawall_links_shards_behind{instance="b"}', values: '2x40'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="SeawallAnalyticsFailing", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallChatRedis", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallGeoDatabase", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallReplicationLag", instance="b"}', value: 1}

  - name: error budget
    interval: 1m
    input_series:
      # 0.05 %, 0.2 % and 0.8 % of the requests fail.
      - {series: 'seawall_links_http_requests_total{instance="a", class="2xx"}', values: '0+9995x70'}
      - {series: 'seawall_links_http_requests_total{instance="a", class="5xx"}', values: '0+5x70'}
      - {series: 'seawall_chat_http_requests_total{instance="b", class="2xx"}', values: '0+9980x70'}
      - {series: 'seawall_chat_http_requests_total{instance="b", class="5xx"}', values: '0+20x70'}
      - {series: 'seawall_feed_http_requests_total{instance="c", class="2xx"}', values: '0+9920x70'}
      - {series: 'seawall_feed_http_requests_total{instance="c", class="5xx"}', values: '0+80x70'}
      # Too few failures to judge.
      - {series: 'seawall_registry_http_requests_total{instance="idle", class="2xx"}', values: '0+1x70'}
      - {series: 'seawall_registry_http_requests_total{instance="idle", class="5xx"}', values: '0x60 1+1x4 5x5'}
      # One instance of two fails 0.16 %, and the system 0.08 %.
      - {series: 'seawall_balancer_http_requests_total{instance="d", class="2xx"}', values: '0+9984x70'}
      - {series: 'seawall_balancer_http_requests_total{instance="d", class="5xx"}', values: '0+16x70'}
      - {series: 'seawall_balancer_http_requests_total{instance="e", class="2xx"}', values: '0+10000x70'}
      # An outage that ended 55 minutes ago no longer pages.
      - {series: 'seawall_graph_http_requests_total{instance="f", class="2xx"}', values: '0+1000x70'}
      - {series: 'seawall_graph_http_requests_total{instance="f", class="5xx"}', values: '0+900x15 13500x55'}
    promql_expr_test:
      - expr: count by (alertname, system, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="SeawallErrorBudget", system="chat", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallErrorBudget", system="feed", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallErrorBudget", system="feed", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallErrorBudget", system="graph", severity="warning"}', value: 1}

  - name: backends
    interval: 1m
    input_series:
      - {series: 'seawall_balancer_pool_backend_up{instance="a", pool="most", backend="1"}', values: '1x10'}
      - {series: 'seawall_balancer_pool_backend_up{instance="a", pool="most", backend="2"}', values: '1x10'}
      - {series: 'seawall_balancer_pool_backend_up{instance="a", pool="most", backend="3"}', values: '0x10'}
      - {series: 'seawall_balancer_pool_backend_up{instance="a", pool="half", backend="1"}', values: '1x10'}
      - {series: 'seawall_balancer_pool_backend_up{instance="a", pool="half", backend="2"}', values: '0x10'}
      - {series: 'seawall_balancer_pool_backend_up{instance="a", pool="none", backend="1"}', values: '0x10'}
      - {series: 'seawall_balancer_pool_backend_breaker_open{instance="a", pool="most", backend="1"}', values: '0x7 1x3'}
      - {series: 'seawall_balancer_pool_backend_breaker_open{instance="a", pool="most", backend="2"}', values: '1x10'}
    promql_expr_test:
      - expr: count by (alertname, pool, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="SeawallBackendsDown", pool="half", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallBackendsDown", pool="none", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallBackendsDown", pool="none", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallBreakerOpen", pool="most", severity="warning"}', value: 1}

  - name: services
    interval: 1m
    input_series:
      # Without traffic: down, never started, and cut off from one balancer only.
      - {series: 'seawall_balancer_pool_info{instance="a", pool="down", kind="application"}', values: '1x10'}
      - {series: 'seawall_balancer_pool_healthy_backends{instance="a", pool="down"}', values: '3x8 0x1'}
      - {series: 'seawall_balancer_pool_info{instance="a", pool="chat", kind="unused"}', values: '1x10'}
      - {series: 'seawall_balancer_pool_healthy_backends{instance="a", pool="chat"}', values: '0x10'}
      - {series: 'seawall_balancer_pool_info{instance="a", pool="cut", kind="application"}', values: '1x10'}
      - {series: 'seawall_balancer_pool_healthy_backends{instance="a", pool="cut"}', values: '0x10'}
      - {series: 'seawall_balancer_pool_healthy_backends{instance="b", pool="cut"}', values: '3x10'}
      - {series: 'seawall_operator_app_healthy_instances{instance="c", app="worker"}', values: '0x10'}
      - {series: 'seawall_operator_app_desired_instances{instance="c", app="worker"}', values: '2x10'}
      - {series: 'seawall_operator_app_healthy_instances{instance="c", app="hung"}', values: '1x10'}
      - {series: 'seawall_operator_app_desired_instances{instance="c", app="hung"}', values: '3x10'}
      - {series: 'seawall_operator_app_healthy_instances{instance="c", app="off"}', values: '0x10'}
      - {series: 'seawall_operator_app_desired_instances{instance="c", app="off"}', values: '0x10'}
      - {series: 'seawall_operator_app_recent_crashes{instance="c", app="looping"}', values: '0+1x10'}
      - {series: 'seawall_operator_app_recent_crashes{instance="c", app="hung"}', values: '4x10'}
      # Both fail 10 % of their requests and take 2 s, but their objectives differ. One scrape fails.
      - {series: 'seawall_balancer_pool_info{instance="a", pool="strict", kind="application"}', values: '1x8 stale 1'}
      - {series: 'seawall_balancer_pool_availability_objective_ratio{instance="a", pool="strict"}', values: '0.999x8 stale 0.999'}
      - {series: 'seawall_balancer_pool_latency_objective_seconds{instance="a", pool="strict"}', values: '1x8 stale 1'}
      - {series: 'seawall_balancer_pool_requests_total{instance="a", pool="strict", class="2xx"}', values: '0+540x10'}
      - {series: 'seawall_balancer_pool_requests_total{instance="a", pool="strict", class="5xx"}', values: '0+60x10'}
      - {series: 'seawall_balancer_pool_request_seconds_count{instance="a", pool="strict"}', values: '0+600x10'}
      - {series: 'seawall_balancer_pool_request_seconds_bucket{instance="a", pool="strict", le="2.5"}', values: '0+600x10'}
      - {series: 'seawall_balancer_pool_request_seconds_bucket{instance="a", pool="strict", le="+Inf"}', values: '0+600x10'}
      - {series: 'seawall_balancer_pool_info{instance="a", pool="lax", kind="application"}', values: '1x10'}
      - {series: 'seawall_balancer_pool_availability_objective_ratio{instance="a", pool="lax"}', values: '0.75x10'}
      - {series: 'seawall_balancer_pool_latency_objective_seconds{instance="a", pool="lax"}', values: '5x10'}
      - {series: 'seawall_balancer_pool_requests_total{instance="a", pool="lax", class="2xx"}', values: '0+540x10'}
      - {series: 'seawall_balancer_pool_requests_total{instance="a", pool="lax", class="5xx"}', values: '0+60x10'}
      - {series: 'seawall_balancer_pool_request_seconds_count{instance="a", pool="lax"}', values: '0+600x10'}
      - {series: 'seawall_balancer_pool_request_seconds_bucket{instance="a", pool="lax", le="2.5"}', values: '0+600x10'}
      - {series: 'seawall_balancer_pool_request_seconds_bucket{instance="a", pool="lax", le="+Inf"}', values: '0+600x10'}
      # The balancer is not blamed for that.
      - {series: 'seawall_balancer_http_requests_total{instance="a", class="2xx"}', values: '0+1080x10'}
      - {series: 'seawall_balancer_http_requests_total{instance="a", class="5xx"}', values: '0+120x10'}
      - {series: 'seawall_balancer_http_request_seconds_bucket{instance="a", le="5.0"}', values: '0+1200x10'}
      - {series: 'seawall_balancer_http_request_seconds_bucket{instance="a", le="+Inf"}', values: '0+1200x10'}
    promql_expr_test:
      - expr: count by (alertname, pool, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="SeawallServiceDown", pool="down", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallServiceDown", pool="worker", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallServiceCrashes", pool="looping", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallServiceInstances", pool="worker", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallServiceInstances", pool="hung", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallServiceErrors", pool="strict", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallServiceErrors", pool="strict", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallServiceErrorBudget", pool="strict", severity="critical"}', value: 1}
          - {labels: '{alertname="SeawallServiceLatency", pool="strict", severity="warning"}', value: 1}

  - name: a burst of errors in a service's first hour pages only if it continues
    interval: 1m
    input_series:
      - {series: 'seawall_balancer_pool_info{instance="a", pool="reverted", kind="application"}', values: '1x10'}
      - {series: 'seawall_balancer_pool_availability_objective_ratio{instance="a", pool="reverted"}', values: '0.999x10'}
      - {series: 'seawall_balancer_pool_requests_total{instance="a", pool="reverted", class="2xx"}', values: '0+600x10'}
      - {series: 'seawall_balancer_pool_requests_total{instance="a", pool="reverted", class="5xx"}', values: '0x5 200x4'}
      - {series: 'seawall_balancer_pool_info{instance="a", pool="failing", kind="application"}', values: '1x10'}
      - {series: 'seawall_balancer_pool_availability_objective_ratio{instance="a", pool="failing"}', values: '0.999x10'}
      - {series: 'seawall_balancer_pool_requests_total{instance="a", pool="failing", class="2xx"}', values: '0+600x10'}
      - {series: 'seawall_balancer_pool_requests_total{instance="a", pool="failing", class="5xx"}', values: '0+20x10'}
    promql_expr_test:
      - expr: count by (pool) (ALERTS{alertstate="firing", alertname="SeawallServiceErrorBudget"})
        eval_time: 10m
        exp_samples:
          - {labels: '{pool="failing"}', value: 1}

  - name: errors at a balancer that no application accounts for
    interval: 1m
    input_series:
      - {series: 'seawall_balancer_http_requests_total{instance="a", class="5xx"}', values: '0+60x5'}
      - {series: 'seawall_balancer_pool_info{instance="a", pool="chat", kind="system"}', values: '1x5'}
      - {series: 'seawall_balancer_pool_requests_total{instance="a", pool="chat", class="5xx"}', values: '0+60x5'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="SeawallErrors"}', value: 1}
          - {labels: '{alertname="SeawallErrorBudget"}', value: 1}

  - name: chat, graph and feed
    interval: 1m
    input_series:
      - {series: 'seawall_graph_degradation_level{instance="a", shard="0"}', values: '0x17 2x3'}
      - {series: 'seawall_graph_degradation_level{instance="b", shard="0"}', values: '2x20'}
      - {series: 'seawall_graph_follower_lag_seconds{instance="a", shard="0"}', values: '0.1x20'}
      - {series: 'seawall_graph_follower_lag_seconds{instance="b", shard="0"}', values: '2.5x20'}
      - {series: 'seawall_chat_connections{instance="a"}', values: '50000x20'}
      - {series: 'seawall_chat_connections{instance="b"}', values: '50000x20'}
      - {series: 'seawall_chat_slow_consumer_disconnects_total{instance="a"}', values: '0+5x20'}
      - {series: 'seawall_chat_slow_consumer_disconnects_total{instance="b"}', values: '0+50x20'}
      - {series: 'seawall_feed_freshness_seconds_bucket{instance="a", le="5.0"}', values: '0+99x20'}
      - {series: 'seawall_feed_freshness_seconds_bucket{instance="b", le="5.0"}', values: '0+80x20'}
      - {series: 'seawall_feed_freshness_seconds_count{instance="a"}', values: '0+100x20'}
      - {series: 'seawall_feed_freshness_seconds_count{instance="b"}', values: '0+100x20'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="SeawallDegraded", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallGraphLag", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallChatDisconnects", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallFeedFreshness", instance="b"}', value: 1}

  - name: region failover
    interval: 1m
    input_series:
      - {series: 'seawall_operator_region_up{instance="a", region="us"}', values: '1x20'}
      - {series: 'seawall_operator_region_up{instance="b", region="us"}', values: '0x20'}
      - {series: 'seawall_operator_region_awaiting_approval{instance="a", region="us"}', values: '0x20'}
      - {series: 'seawall_operator_region_awaiting_approval{instance="b", region="us"}', values: '1x20'}
      - {series: 'seawall_operator_region_failed_over{instance="a", region="us"}', values: '0x20'}
      - {series: 'seawall_operator_region_failed_over{instance="b", region="us"}', values: '1x20'}
      - {series: 'seawall_operator_region_operation_failed{instance="a"}', values: '0x20'}
      - {series: 'seawall_operator_region_operation_failed{instance="b"}', values: '1x20'}
      - {series: 'seawall_operator_region_failover_available{instance="a"}', values: '1x20'}
      - {series: 'seawall_operator_region_failover_available{instance="b"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="SeawallRegionUnreachable", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallRegionApproval", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallRegionFailedOver", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallRegionOperationFailed", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallRegionFailoverUnavailable", instance="b"}', value: 1}

  - name: health findings
    interval: 1m
    input_series:
      - {series: 'seawall_operator_findings{instance="a", code="database-standby", level="no redundancy"}', values: '1x20'}
      - {series: 'seawall_operator_findings{instance="b", code="database-standby", level="no redundancy"}', values: '1x20'}
      - {series: 'seawall_operator_findings{instance="a", code="database-one-copy", level="data at risk"}', values: '0x13 1x6'}
      # A restart, and a finding with an alert of its own.
      - {series: 'seawall_operator_findings{instance="a", code="database-no-primary", level="failing"}', values: '0x17 1x2'}
      - {series: 'seawall_operator_findings{instance="a", code="instance-down", level="failing"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (alertname, code, severity) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="SeawallHealth", code="database-standby", severity="warning"}', value: 1}
          - {labels: '{alertname="SeawallHealth", code="database-one-copy", severity="critical"}', value: 1}

  - name: the operator
    interval: 1m
    input_series:
      - {series: 'seawall_operator_alert_receiver_failing{instance="a", receiver="webhook"}', values: '0x19 1'}
      - {series: 'seawall_operator_alert_receiver_failing{instance="b", receiver="webhook"}', values: '1x20'}
      - {series: 'seawall_operator_alert_rules_failing{instance="a"}', values: '0x20'}
      - {series: 'seawall_operator_alert_rules_failing{instance="b"}', values: '1x20'}
      - {series: 'seawall_operator_series_dropped{instance="a"}', values: '9x5 0x15'}
      - {series: 'seawall_operator_series_dropped{instance="b"}', values: '9x20'}
      # Down since before the operator started.
      - {series: 'up{job="seawall", instance="b", system="links"}', values: '0x20'}
      - {series: 'up{job="seawall", instance="never started"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", alertname!="SeawallAbsent"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="SeawallNotificationsFailing", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallRuleFailing", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallSeriesDropped", instance="b"}', value: 1}
          - {labels: '{alertname="SeawallDown", instance="b"}', value: 1}
