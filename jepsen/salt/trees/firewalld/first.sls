shop:
  firewalld.service: [ports: [8080/tcp, 9000-9010/udp], protocols: [gre]]
office:
  firewalld.present:
    - default: true
    - masquerade: true
    - block_icmp: [echo-request]
    - ports: [22/tcp, 53/udp]
    - port_fwd: ['80:8080:tcp', '443:8443:tcp:192.0.2.7']
    - services: [shop, smtp]
    - interfaces: [eth7]
    - sources: [192.0.2.0/24]
    - rich_rules: [rule family=ipv4 source address=198.51.100.1 drop]
