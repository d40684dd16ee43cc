# Salt's `delete` and `chain_absent` fail whenever there is something to delete.
spare:
  nftables.table_absent: [family: ipv6]
empty:
  nftables.flush: [chain: services]
gone:
  nftables.delete: [table: filter, chain: input, proto: tcp, dport: 23, jump: accept]
