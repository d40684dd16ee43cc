shop:
  firewalld.service: [ports: [8443/tcp]]
office:
  firewalld.present:
    - masquerade: false
    - ports: [22/tcp]
    - port_fwd: ['80:8080:tcp']
    - services: [shop]
    - sources: [203.0.113.0/24]
{%- for list in 'block_icmp ports port_fwd services interfaces rich_rules'.split() %}
    - prune_{{ list }}: true
{%- endfor %}
