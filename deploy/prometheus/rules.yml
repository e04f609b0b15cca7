# Alert rules for Seawall. In prometheus.yml: rule_files: [/path/to/rules.yml]
#
# Alerts are per instance, so scrape every system that you run on its own port. The `action` annotation says how to respond.

groups:
  - name: seawall
    rules:
      - record: instance:seawall_http_request_seconds:p95
        expr: |
          histogram_quantile(0.95, sum by (job, instance, le) (
            rate({__name__=~"seawall_.+_http_request_seconds_bucket"}[5m])
          ))
      # Only commands that wait are timed. The others take microseconds, so they are added to every bucket.
      - record: instance:seawall_resp_command_seconds:p95
        expr: |
          histogram_quantile(0.95, sum by (job, instance, le) (
            rate(seawall_graph_resp_wait_seconds_bucket[5m]) + on (job, instance) group_left ()
            clamp_min(rate(seawall_graph_resp_commands_total[5m]) - rate(seawall_graph_resp_wait_seconds_count[5m]), 0)
          ))
      # Ignores traffic below one request per 10 s, where a single failure would dominate the ratio.
      - record: instance:seawall_http_errors:ratio
        expr: |
          sum by (job, instance) (rate({__name__=~"seawall_.+_http_requests_total", class="5xx"}[5m]))
          / (sum by (job, instance) (rate({__name__=~"seawall_.+_http_requests_total"}[5m])) > 0.1)
      - record: instance:seawall_resp_errors:ratio
        expr: |
          sum by (job, instance) (rate(seawall_graph_resp_failures_total[5m]))
          / (sum by (job, instance) (rate(seawall_graph_resp_commands_total[5m])) > 0.1)
      - record: instance:seawall_cpu:ratio
        expr: rate(process_cpu_seconds_total[5m]) / on (job, instance) process_cpu_cores
      - record: instance:seawall_memory:ratio
        expr: process_resident_memory_bytes / on (job, instance) process_memory_max_bytes
      # Share of lookups served without the database, by the in-process cache and Redis together. A miss in the graph's
      # follower cache goes to the leader cache, and is counted there as a hit or a miss.
      - record: instance:seawall_cache_hits:ratio
        expr: |
          sum by (job, instance) (rate(seawall_links_redirects_total{tier=~"app|redis"}[10m]))
          / sum by (job, instance) (rate(seawall_links_redirects_total{tier!=""}[10m]))
          or sum by (job, instance) (rate({__name__=~"seawall_(graph|feed)_cache_hits_total"}[10m]))
          / (sum by (job, instance) (rate({__name__=~"seawall_(graph|feed)_cache_hits_total"}[10m]))
          + sum by (job, instance) (rate({__name__=~"seawall_(graph|feed)_cache_misses_total", cache!="follower"}[10m])))
      - record: instance:seawall_store_standby_lag_seconds:p95
        expr: |
          histogram_quantile(0.95, sum by (job, instance, le) (rate(seawall_store_standby_lag_seconds_bucket[5m])))
      # The first of the balancer's certificates and the process's own to expire. The balancer's gauge is 0 without any.
      - record: instance:seawall_certificate_expiry:timestamp_seconds
        expr: min by (job, instance) ({__name__=~"seawall_.+_certificate_expiry_timestamp_seconds"} > 0)
      # Share of time that a shard's read connections are busy.
      - record: shard:seawall_store_readers_busy:ratio
        expr: rate(seawall_store_readers_busy_seconds_total[5m]) / seawall_store_readers

      # A target is recognised as Seawall's by its earlier scrapes, so the job may have any name.
      - alert: SeawallDown
        expr: up == 0 and on (job, instance) last_over_time(seawall_build_info[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: does not respond"
          action: Run `seawall status`, then check the machine and the log

      - alert: SeawallAbsent
        expr: absent(seawall_build_info)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No Seawall process responds"
          action: Start the processes, or correct the scrape configuration and its token

      - alert: SeawallNotReady
        expr: '{__name__=~"seawall_[a-z]+_ready"} == 0'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: is not ready"
          action: Run `seawall status`, which names the cause

      - alert: SeawallQuorum
        expr: seawall_registry_failure_tolerance == 0 and seawall_registry_is_leader == 1 and seawall_registry_voters > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: one more failure would stop the registry"
          action: Run `seawall registry members`, then restore or replace the missing servers

      - alert: SeawallGossipSilent
        expr: seawall_registry_gossip_silent_members > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: gossip nodes are silent, and their instances may be stale"
          action: Run `seawall registry members`, then repair the network or the nodes, or `seawall registry leave NODE`

      - alert: SeawallQuorum
        expr: seawall_registry_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the registry has no leader"
          action: Run `seawall registry members`, then restore a majority of the servers

      - alert: SeawallChecksBehind
        expr: >
          (rate(seawall_registry_check_runs_late_total[5m]) + rate(seawall_registry_check_runs_inconclusive_total[5m]))
          / rate(seawall_registry_check_runs_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of the health checks run late or cannot run"
          action: Raise registry.checks.in_flight_max and the limit on open files, shorten timeouts, or run agents

      - alert: SeawallDatacenter
        expr: seawall_registry_datacenter_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: datacenter {{ $labels.peer }} is unavailable, and look-ups cannot fall back to it"
          action: Run `seawall registry datacenters`, which names the cause

      - alert: SeawallAgentOutOfSync
        expr: seawall_agent_in_sync == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the registry does not have this agent's services"
          action: Run `seawall status agent` on that machine, which names the cause

      - alert: SeawallSelfPreservation
        expr: sum without (kind) (seawall_registry_self_preservation_groups) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: many heartbeats stopped together, and the registry keeps the silent instances"
          action: Run `seawall registry self-preservation`, then repair the network, or add `release` if the instances are gone

      - alert: SeawallOpenFiles
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) seawall_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of the limit on open files is in use"
          action: Raise the limit, or run more instances

      - alert: SeawallLatency
        expr: instance:seawall_http_request_seconds:p95 > 0.2 or instance:seawall_resp_command_seconds:p95 > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: p95 latency is {{ $value | humanizeDuration }}"
          action: Run more instances of this system

      - alert: SeawallLatency
        expr: instance:seawall_http_request_seconds:p95 > 0.5 or instance:seawall_resp_command_seconds:p95 > 0.5
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: p95 latency is {{ $value | humanizeDuration }}"
          action: Run more instances of this system

      - alert: SeawallErrors
        expr: instance:seawall_http_errors:ratio > 0.01 or instance:seawall_resp_errors:ratio > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of requests are failing"
          action: "Check `/-/ready` for the failing component, and the log for the cause"

      - alert: SeawallErrors
        expr: instance:seawall_http_errors:ratio > 0.05 or instance:seawall_resp_errors:ratio > 0.05
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of requests are failing"
          action: "Check `/-/ready` for the failing component, and the log for the cause"

      - alert: SeawallProcessor
        expr: instance:seawall_cpu:ratio > 0.7
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: CPU usage is {{ $value | humanizePercentage }} of the available cores"
          action: Run more instances, or give this one more cores

      - alert: SeawallProcessor
        expr: instance:seawall_cpu:ratio > 0.9
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: CPU usage is {{ $value | humanizePercentage }} of the available cores"
          action: Run more instances, or give this one more cores

      - alert: SeawallMemory
        expr: instance:seawall_memory:ratio > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: memory usage is {{ $value | humanizePercentage }} of the limit"
          action: "Restart one instance at a time and find out what grew: a leak affects every instance"

      - alert: SeawallMemory
        expr: instance:seawall_memory:ratio > 0.95
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: memory usage is {{ $value | humanizePercentage }} of the limit"
          action: "Restart one instance at a time and find out what grew: a leak affects every instance"

      - alert: SeawallCacheHits
        expr: instance:seawall_cache_hits:ratio < 0.7
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: cache hit ratio is {{ $value | humanizePercentage }}"
          action: Enlarge the cache, or wait for it to warm up after a restart

      - alert: SeawallCacheHits
        expr: instance:seawall_cache_hits:ratio < 0.5
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: cache hit ratio is {{ $value | humanizePercentage }}"
          action: Enlarge the cache, or wait for it to warm up after a restart

      - alert: SeawallReplicationLag
        expr: instance:seawall_store_standby_lag_seconds:p95 > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: standby lag is {{ $value | humanizeDuration }}"
          action: Check the network between the database servers, and the standby's disk

      - alert: SeawallReplicationLag
        expr: instance:seawall_store_standby_lag_seconds:p95 > 5
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: standby lag is {{ $value | humanizeDuration }}"
          action: Check the network between the database servers, and the standby's disk

      - alert: SeawallReplicationLag
        expr: seawall_links_shards_behind > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: serves stale redirects from a standby that is behind or cut off"
          action: Check the standby's replication, and that a links process with the API runs on the primary

      # The second term catches a process that found the loss while it started, before its first scrape.
      - alert: SeawallLostCommits
        expr: |
          increase(seawall_store_history_changes_total[1h]) > 0
          or (seawall_store_history_changes_total > 0 unless seawall_store_history_changes_total offset 1h)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the database may have lost acknowledged writes"
          action: Find the reason in the log line "starting a new history", and keep the old primary's files until you know what is missing

      - alert: SeawallDatabaseConnections
        expr: shard:seawall_store_readers_busy:ratio > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: read connections of {{ $labels.shard }} are busy {{ $value | humanizePercentage }} of the time"
          action: "Find the slow queries first: more connections may only move the queue into the database"

      - alert: SeawallDatabaseConnections
        expr: shard:seawall_store_readers_busy:ratio > 0.95
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: read connections of {{ $labels.shard }} are busy {{ $value | humanizePercentage }} of the time"
          action: "Find the slow queries first: more connections may only move the queue into the database"

      # ACME renews a 90-day certificate 30 days before it expires.
      - alert: SeawallCertificateExpiry
        expr: instance:seawall_certificate_expiry:timestamp_seconds - time() < 14 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a certificate expires in {{ $value | humanizeDuration }}"
          action: Run `seawall cluster renew`, replace the certificate's files, or find the reason for the failed ACME renewal in the log

      - alert: SeawallCertificateExpiry
        expr: instance:seawall_certificate_expiry:timestamp_seconds - time() < 3 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a certificate expires in {{ $value | humanizeDuration }}"
          action: Run `seawall cluster renew`, replace the certificate's files, or find the reason for the failed ACME renewal in the log

      # The backup series exist only in a process that has backup.url set and holds the data directory's archive lock.
      - alert: SeawallBackupBehind
        expr: time() - seawall_backup_archived_timestamp_seconds > 300
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: recent changes ({{ $labels.source }}) are not being backed up"
          action: Find the cause in the log, and check that backup.url is reachable and has space

      - alert: SeawallBackupUnverified
        expr: time() - seawall_backup_verified_timestamp_seconds > 2 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: no backup ({{ $labels.source }}) of the last two days has been verified"
          action: Run `seawall backup verify`

      - alert: SeawallBackupFailing
        expr: increase(seawall_backup_failures_total{operation!="archive"}[2h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a scheduled {{ $labels.operation }} of the backups ({{ $labels.source }}) failed"
          action: Find the cause in the log, then run `seawall backup verify`

      - alert: SeawallMessagesDelayed
        expr: seawall_links_outbox_pending_age_seconds > 900
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a webhook or CDN purge has been undelivered for 15 minutes"
          action: Run `seawall links webhooks` for the destination and its error, then repair the receiver

      - alert: SeawallMessagesLost
        expr: seawall_links_outbox_failed_messages > 0 or increase(seawall_links_outbox_dropped_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: webhooks or CDN purges have failed, or were dropped at the backlog limit"
          action: Repair the receiver, then run `seawall links webhooks retry` or `discard`

      # Users choose their push services, so a few undelivered notifications are normal.
      - alert: SeawallPushFailing
        expr: >-
          seawall_chat_outbox_failed_messages > 100
          or (seawall_chat_outbox_pending_messages > 100 and seawall_chat_outbox_pending_age_seconds > 900)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: more than 100 push notifications have failed or are delayed"
          action: Run `seawall chat push` for the destination and its error, then `retry` or `discard`

      - alert: SeawallAnalyticsFailing
        expr: seawall_links_analytics_failing == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the analytics store is unavailable; clicks wait in memory, and are dropped when that is full"
          action: Find the cause in the log and restore the database before you restart links

      - alert: SeawallGeoDatabase
        expr: seawall_links_geo_reload_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the country database cannot be reloaded, and the next start would fail"
          action: Replace links.geo.database_file with a complete .mmdb file

      - alert: SeawallTrafficSpike
        expr: seawall_balancer_spike_active == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: traffic is far above its usual rate"
          action: Find the heaviest clients in the access log; add backends for a crowd, and filter a flood upstream

      - alert: SeawallChatRedis
        expr: seawall_chat_cache_redis_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: chat cannot use Redis, so its reads go to the database"
          action: Find the cause in the log; check the server, the password and the ACL rule

      - alert: SeawallLinksHeld
        expr: increase(seawall_links_holds_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: links were held for review within the last hour"
          action: Approve or block them on the page /admin/review

      - alert: SeawallBlocklist
        expr: seawall_links_blocklist_rejected > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a blocklist file cannot be loaded, and the next start may fail"
          action: Find the cause in the log, then replace the file

      - alert: SeawallGraphStaleCache
        expr: increase(seawall_graph_audit_violations_total{after="10s"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the graph's {{ $labels.cache }} cache held a version that was replaced 10 s earlier"
          action: Restart the process to empty its caches, and report the fault with its log

      - alert: SeawallReputation
        expr: increase(seawall_links_reputation_rechecks_failed_total[15m]) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the reputation service gives no results, so new links work unchecked"
          action: Find the cause in the log; check the service, its API key and its quota

      - alert: SeawallBalancerConfig
        expr: seawall_balancer_config_rejected + seawall_balancer_config_registry_down > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the balancer rejected its newest configuration, or cannot read it"
          action: Run `seawall balancer config status`, then correct or roll back the change, or restore the registry

      - alert: SeawallBalancerConfig
        expr: seawall_balancer_config_rejected + seawall_balancer_config_registry_down > 0
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the balancer rejected its newest configuration, or cannot read it"
          action: Run `seawall balancer config status`, then correct or roll back the change, or restore the registry
