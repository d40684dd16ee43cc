# Configuration of saltern-minion. Unknown names are refused with the line. *.yaml in /etc/saltern/minion.d/ are read after it.

# This minion's id; the host's name unless it is said.
#id: web-1

# Some masters of the cluster; it learns the others from them.
#master: [m1.example.org, m2.example.org, m3.example.org]

# Whom to trust: `saltern cluster status` on a master shows it.
#ca_fingerprint: 64 hexadecimal digits

# States and pillar from folders of this host. salt-call always uses them, jobs only with `file_client: local`.
#file_client: local
#file_roots: {base: [/srv/salt]}
#pillar_roots: {base: [/srv/pillar]}
