# Recording rules of Saltern. Every master is scraped by the job `saltern` (ops/deploy/prometheus/scrape.yaml): `job` is the cluster,
# `instance` is a master. Names: level, metric, operation.
groups:
  - name: saltern-recording
    interval: 15s
    rules:
      # Committed entries per second, as the master that is furthest sees it.
      - record: job:saltern_raft_applied_index:deriv1m
        expr: max by (job) (deriv(saltern_raft_applied_index[1m]))
      # Entries that a master lacks of the longest log.
      - record: instance:saltern_raft_lag:entries
        expr: max by (job) (saltern_raft_last_log_index) - on (job) group_right () saltern_raft_applied_index
      # Requests of the API per second, and the part of them that a master failed to carry out.
      - record: job:saltern_api_requests:rate5m
        expr: sum by (job) (rate(saltern_api_requests_total[5m]))
      - record: job:saltern_api_failures:ratio_rate5m
        expr: >-
          sum by (job) (rate(saltern_api_requests_total{class="5xx"}[5m]))
          / sum by (job) (rate(saltern_api_requests_total[5m]))
      - record: job:saltern_api_request_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (job, le) (rate(saltern_api_request_duration_seconds_bucket[5m])))
      # Minions that are connected, of those that are accepted. The master that knows most says it.
      - record: job:saltern_minions_connected:ratio
        expr: max by (job) (saltern_minions_connected) / (max by (job) (saltern_minions_accepted) > 0)
      # Elections of a quarter of an hour: how far the term has risen.
      - record: job:saltern_raft_term:increase15m
        expr: max by (job) (max_over_time(saltern_raft_term[15m])) - min by (job) (min_over_time(saltern_raft_term[15m]))
