# Alerts for Seawall. In prometheus.yml: rule_files: [/path/to/rules.yml]
#
# Thresholds are those of the links document. A line is for one instance: scrape every system that you run, each on its
# own port. What an alert asks for is in its `action`.

groups:
  - name: seawall
    rules:
      - record: instance:seawall_http_request_seconds:p95
        expr: |
          histogram_quantile(0.95, sum by (job, instance, le) (
            rate({__name__=~"seawall_.+_http_request_seconds_bucket"}[5m])
          ))
      # Only commands that wait are timed. The others took microseconds, and belong into every bucket.
      - record: instance:seawall_resp_command_seconds:p95
        expr: |
          histogram_quantile(0.95, sum by (job, instance, le) (
            rate(seawall_graph_resp_wait_seconds_bucket[5m]) + on (job, instance) group_left ()
            clamp_min(rate(seawall_graph_resp_commands_total[5m]) - rate(seawall_graph_resp_wait_seconds_count[5m]), 0)
          ))
      # Fewer than one request in ten seconds say nothing: there, one failure would be a third of all.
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
      # What the database did not have to answer: memory and Redis together. What the graph's follower misses is asked of
      # its leader, and counted there as a hit or a miss.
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
      # Of the time that a shard's reading connections have, what they were busy.
      - record: shard:seawall_store_readers_busy:ratio
        expr: rate(seawall_store_readers_busy_seconds_total[5m]) / seawall_store_readers

      - alert: SeawallLatency
        expr: instance:seawall_http_request_seconds:p95 > 0.2 or instance:seawall_resp_command_seconds:p95 > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizeDuration }} is what one request in 20 takes at least"
          action: Run more instances of this system

      - alert: SeawallLatency
        expr: instance:seawall_http_request_seconds:p95 > 0.5 or instance:seawall_resp_command_seconds:p95 > 0.5
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizeDuration }} is what one request in 20 takes at least"
          action: Run more instances of this system

      - alert: SeawallErrors
        expr: instance:seawall_http_errors:ratio > 0.01 or instance:seawall_resp_errors:ratio > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of all requests fail"
          action: "Look now: `/-/ready` says which part is down, the log why"

      - alert: SeawallErrors
        expr: instance:seawall_http_errors:ratio > 0.05 or instance:seawall_resp_errors:ratio > 0.05
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of all requests fail"
          action: "Look now: `/-/ready` says which part is down, the log why"

      - alert: SeawallProcessor
        expr: instance:seawall_cpu:ratio > 0.7
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of its cores are busy"
          action: Run more instances, or give this one more cores

      - alert: SeawallProcessor
        expr: instance:seawall_cpu:ratio > 0.9
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of its cores are busy"
          action: Run more instances, or give this one more cores

      - alert: SeawallMemory
        expr: instance:seawall_memory:ratio > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of its memory is used"
          action: "Restart one instance at a time, and find out what grew: a leak is everywhere at once"

      - alert: SeawallMemory
        expr: instance:seawall_memory:ratio > 0.95
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of its memory is used"
          action: "Restart one instance at a time, and find out what grew: a leak is everywhere at once"

      - alert: SeawallCacheHits
        expr: instance:seawall_cache_hits:ratio < 0.7
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: Only {{ $value | humanizePercentage }} of all look-ups are answered without the database"
          action: Make the cache larger; after a restart, wait

      - alert: SeawallCacheHits
        expr: instance:seawall_cache_hits:ratio < 0.5
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: Only {{ $value | humanizePercentage }} of all look-ups are answered without the database"
          action: Make the cache larger; after a restart, wait

      - alert: SeawallReplicationLag
        expr: instance:seawall_store_standby_lag_seconds:p95 > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: The standby is {{ $value | humanizeDuration }} behind"
          action: Look at the network between the database servers, and at the standby's disk

      - alert: SeawallReplicationLag
        expr: instance:seawall_store_standby_lag_seconds:p95 > 5
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: The standby is {{ $value | humanizeDuration }} behind"
          action: Look at the network between the database servers, and at the standby's disk

      - alert: SeawallDatabaseConnections
        expr: shard:seawall_store_readers_busy:ratio > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: The connections that read {{ $labels.shard }} are busy for {{ $value | humanizePercentage }} of the time"
          action: "Find the slow statements first: more connections may only move the queue into the database"

      - alert: SeawallDatabaseConnections
        expr: shard:seawall_store_readers_busy:ratio > 0.95
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: The connections that read {{ $labels.shard }} are busy for {{ $value | humanizePercentage }} of the time"
          action: "Find the slow statements first: more connections may only move the queue into the database"
