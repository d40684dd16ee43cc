# A Prometheus scrape configuration. Add it to your own, and replace the targets with your masters.
#
# - Name each master by the host that it advertises: `advertise` in master.yaml, or else
#   `interface`. Its certificate is valid for that host, even after a replacement or a rejoin.
# - Create the token: `saltern token create prometheus --role viewer --ttl 366d > saltern.token`.
# - saltern-ca.pem is a copy of ca.pem from any master's data directory.
#
# Restoring from a backup revokes the token and changes ca.pem, so replace both files afterwards.
rule_files:
  - recording.yaml
  - alerts.yaml

scrape_configs:
  - job_name: saltern
    scheme: https
    metrics_path: /metrics
    scrape_interval: 15s
    authorization: { credentials_file: saltern.token }
    tls_config: { ca_file: saltern-ca.pem }
    static_configs:
      - targets: ["m1.example.org:4511", "m2.example.org:4511", "m3.example.org:4511"]

  # The statistics of all hosts, from one master. Leave this job out if the masters send them by
  # remote write. The rules for hosts expect the name `node`.
  - job_name: node
    scheme: https
    scrape_interval: 30s
    authorization: { credentials_file: saltern.token }
    tls_config: { ca_file: saltern-ca.pem }
    http_sd_configs:
      - url: https://m1.example.org:4511/v1/discovery
        refresh_interval: 30s
        # Prometheus 2.42 has no default for `type` here.
        authorization: { type: Bearer, credentials_file: saltern.token }
        tls_config: { ca_file: saltern-ca.pem }
