# Recording rules for Saltern. The job `saltern` scrapes every master (see
# ops/deploy/prometheus/scrape.yaml), so `job` is the cluster and `instance` is a master. Rule names
# have the form level:metric:operation.
groups:
  - name: saltern-recording
    interval: 15s
    rules:
      # Committed entries per second, on the master that applies them fastest.
      - record: job:saltern_raft_applied_index:deriv1m
        expr: max by (job) (deriv(saltern_raft_applied_index[1m]))
      # The number of entries by which a master lags behind the longest log.
      - record: instance:saltern_raft_lag:entries
        expr: max by (job) (saltern_raft_last_log_index) - on (job) group_right () saltern_raft_applied_index
      # API requests per second, and the fraction that failed on a master.
      - record: job:saltern_api_requests:rate5m
        expr: sum by (job) (rate(saltern_api_requests_total[5m]))
      - record: job:saltern_api_failures:ratio_rate5m
        expr: >-
          sum by (job) (rate(saltern_api_requests_total{class="5xx"}[5m]))
          / sum by (job) (rate(saltern_api_requests_total[5m]))
      - record: job:saltern_api_request_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (job, le) (rate(saltern_api_request_duration_seconds_bucket[5m])))
      # The fraction of accepted minions that are connected, from the highest reported counts.
      - record: job:saltern_minions_connected:ratio
        expr: max by (job) (saltern_minions_connected) / (max by (job) (saltern_minions_accepted) > 0)
      # Elections in the last 15 minutes, measured as the increase of the Raft term.
      - record: job:saltern_raft_term:increase15m
        expr: max by (job) (max_over_time(saltern_raft_term[15m])) - min by (job) (min_over_time(saltern_raft_term[15m]))
