policy:
  iptables.set_policy: [table: filter, chain: INPUT, policy: DROP]
