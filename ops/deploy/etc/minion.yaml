# Configuration of saltern-minion. Unknown names are refused with the line. *.yaml in /etc/saltern/minion.d/ are read after it.
# This file shows the common keys; configuration.md in the documentation lists all.

# This minion's id; the host's name unless it is said.
#id: web-1

# Some masters of the cluster; it learns the others from them.
#master: [m1.example.org, m2.example.org, m3.example.org]

# The port of the masters' fan-out, if it is forwarded under another number; by default each master names its own. For masters
# that share one host, give a port for each address of `master`: {'gw.example.org:14506': 14505, 'gw.example.org:24506': 24505}.
#publish_port: 4505

# Whom to trust: `saltern cluster status` on a master shows it.
#ca_fingerprint: 64 hexadecimal digits

# States and pillar from directories of this host. They stand in for the masters' with this, and in `salt-call --local`.
#file_client: local
#file_roots: {base: [/srv/salt]}
#pillar_roots: {base: [/srv/pillar]}

# Files and directories outside those that links may lead to.
#file_link_targets: []
#pillar_link_targets: []

# Bytes of the masters' files that are kept between runs.
#file_cache_bytes_max: 2147483648

# The TCP congestion control algorithm of its connections; `system` leaves the choice to the kernel. See links.md.
#tcp_congestion: bbr

# A new machine brings itself up: `saltern enrolment` says what gets its key accepted.
#autosign_grains: [uuid]
#startup_states: highstate

# Stock Salt runs what is not built in, such as a tree's own Python.
#salt_bridge: true
#salt_python: /opt/saltstack/salt/bin/python3

# Beside a salt-minion: refuse every job that may change this host.
#shadow: true
