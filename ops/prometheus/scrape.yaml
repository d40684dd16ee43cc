# How Prometheus asks the masters. Put this into its configuration, with the addresses of your masters and the name of your cluster.
# The token is one of `saltern token create prometheus --role viewer --ttl 366d`; ca.pem stands in the data folder of each master.
rule_files:
  - recording.yaml
  - alerts.yaml

scrape_configs:
  # One job for each master: its certificate bears a name of its own, and a token is sent to no other server.
  - job_name: saltern-1
    scheme: https
    metrics_path: /metrics
    scrape_interval: 15s
    authorization: { credentials_file: saltern.token }
    tls_config: { ca_file: saltern-ca.pem, server_name: master-1.CLUSTER.saltern }
    static_configs:
      - targets: ["master-1:4511"]
        labels: { job: saltern }
  - job_name: saltern-2
    scheme: https
    metrics_path: /metrics
    scrape_interval: 15s
    authorization: { credentials_file: saltern.token }
    tls_config: { ca_file: saltern-ca.pem, server_name: master-2.CLUSTER.saltern }
    static_configs:
      - targets: ["master-2:4511"]
        labels: { job: saltern }
  - job_name: saltern-3
    scheme: https
    metrics_path: /metrics
    scrape_interval: 15s
    authorization: { credentials_file: saltern.token }
    tls_config: { ca_file: saltern-ca.pem, server_name: master-3.CLUSTER.saltern }
    static_configs:
      - targets: ["master-3:4511"]
        labels: { job: saltern }
