# Configuration of saltern-master. Every key is optional, and the commented-out values are defaults
# or examples. An unknown key is an error, reported with its line number.
#
# The files /etc/saltern/master.d/*.yaml are read after this one, in name order. Environment
# variables (SALTERN_MASTER_ID=…) and flags (--id …) override the files. This file shows the common
# keys, and reference/configuration.md in the documentation lists all of them. The package `saltern`
# installs the documentation in /usr/share/doc/saltern/.

# This master's name. The default is the host name.
#id: m1

# The IP address to listen on. The default, 0.0.0.0, listens on all addresses.
#interface: 0.0.0.0

# The host name or IP address at which minions and other masters reach this master. The default is
# the value of `interface`, or the host name if `interface` is 0.0.0.0. Set `advertise` before `init`
# or `join` if other machines cannot reach this one by that default.
#advertise: m1.example.org

# This master's location. A cluster survives the loss of a region if its voters span three regions.
#region: eu
#zone: eu-1

# The directory for hourly backups. There are no scheduled backups unless this is set. Under
# systemd, any directory other than /var/backups/saltern needs ReadWritePaths=.
#backup_dir: /var/backups/saltern

# Cluster-wide settings. Editing one and restarting this master changes it for all masters, like
# `saltern config set`.
#auto_accept: false
#keep_jobs_seconds: 86400

# The TCP congestion control algorithm. `system` uses the kernel's default. See
# how-to/slow-links.md in the documentation.
#tcp_congestion: bbr

# Whether this master also serves Salt's own salt-minion, on ports 4507 and 4508. See
# how-to/stock-minions.md in the documentation.
#salt_gateway: false

# Directories of states and pillar that this master watches and publishes to the cluster, for example
# {base: [/srv/salt]}. Set them on one master only. See how-to/publish-files.md in the documentation.
#file_roots: {}
#pillar_roots: {}

# Files and directories outside the roots that symbolic links may point to.
#file_link_targets: []
#pillar_link_targets: []

# The size in MiB above which the file or pillar repository accepts only small pushes. Use the same
# value on every master.
#repository_mib: 20480

# Git repositories that the leader fetches. Use the same values on every master.
#gitfs_remotes: []
#git_pillar: []
#gitfs_update_interval: 60
