# Salt recognises these rules in its second run. It would add many others again.
filter: nftables.table_present
nat: nftables.table_present
spare:
  nftables.table_present: [family: ipv6]
input:
  nftables.chain_present: [table_type: filter, hook: input, priority: -10]
forward:
  nftables.chain_present: [table_type: filter, hook: forward, priority: 0]
services: nftables.chain_present
prerouting:
  nftables.chain_present: [table: nat, table_type: nat, hook: prerouting, priority: -100]
web:
  nftables.append: [table: filter, chain: services, match: state, connstate: new, source: 192.0.2.0/24, proto: tcp, dport: 80, jump: accept]
range:
  nftables.append: [table: filter, chain: services, destination: 192.0.2.1, proto: udp, sport: '1025:65535', target: drop]
dispatch:
  nftables.append: [table: filter, chain: input, jump: jump services]
ping:
  nftables.insert: [table: filter, chain: input, position: 0, proto: icmp, icmp-type: echo-request, jump: accept]
redirect:
  nftables.append: [table: nat, chain: prerouting, proto: tcp, dport: 80, to-port: ':8080']
closed:
  nftables.set_policy: [chain: forward, policy: DROP, save: true]
