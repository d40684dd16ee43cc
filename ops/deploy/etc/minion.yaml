# Configuration of saltern-minion. An unknown key is an error, reported with its line number. The
# files /etc/saltern/minion.d/*.yaml are read after this one. This file shows the common keys, and
# reference/configuration.md in the documentation lists all of them. The package `saltern` installs
# the documentation in /usr/share/doc/saltern/, for example on each master.

# This minion's id. The default is the host name.
#id: web-1

# Some of the cluster's masters. The minion discovers the others through them.
#master: [m1.example.org, m2.example.org, m3.example.org]

# The port on which the masters publish jobs, if it is forwarded under another number. By default,
# each master advertises its own. If masters share a host, specify a port for each address in
# `master`: {'gw.example.org:14506': 14505, 'gw.example.org:24506': 24505}.
#publish_port: 4505

# The fingerprint of the cluster's CA, as shown by `saltern cluster status` on a master.
#ca_fingerprint: 64 hexadecimal digits

# Local directories for states and pillar. They replace those of the masters if `file_client` is
# `local`, and in `salt-call --local`.
#file_client: local
#file_roots: {base: [/srv/salt]}
#pillar_roots: {base: [/srv/pillar]}

# Files and directories outside the roots that symbolic links may point to.
#file_link_targets: []
#pillar_link_targets: []

# The maximum size in bytes of the cache of files from the masters.
#file_cache_bytes_max: 2147483648

# The TCP congestion control algorithm. `system` uses the kernel's default. See
# how-to/slow-links.md in the documentation.
#tcp_congestion: bbr

# Automatic setup of a new machine. `saltern key enrolment` manages the rules that accept its key.
#autosign_grains: [uuid]
#startup_states: highstate

# Use stock Salt for its functions that are not built in. A tree's own modules run without it.
#salt_bridge: true
#salt_python: /opt/saltstack/salt/bin/python3

# Reject every job that could change this host. Use this to run next to a salt-minion.
#shadow: true
