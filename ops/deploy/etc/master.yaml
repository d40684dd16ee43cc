# Configuration of saltern-master. Every line is optional; what stands behind # is the default. Unknown names are refused with
# the line. The environment (SALTERN_MASTER_ID=…) and flags (--id …) come after this file. *.yaml in /etc/saltern/master.d/ are
# read after it, by name. This file shows the common keys; configuration.md in the documentation lists all.

# This master's name; the host's name unless it is said.
#id: m1

# The address that minions and the other masters reach this one by. Never 0.0.0.0: it is told to others.
#interface: 192.0.2.1

# The host that minions and the other masters are told, if it is not the interface's. Minions behind a proxy do not need it.
#advertise: m1.example.org

# Where it stands. A cluster survives the loss of a region if its voters are in three.
#region: eu
#zone: eu-1

# Where this master saves a backup every hour. Under systemd, any directory but /var/backups/saltern needs ReadWritePaths=.
# There are no scheduled backups unless this is set.
#backup_dir: /var/backups/saltern

# Settings of the whole cluster. Editing one and restarting this master changes it for all masters, like `saltern config set`.
#auto_accept: false
#keep_jobs_seconds: 86400

# The TCP congestion control algorithm of its connections; `system` leaves the choice to the kernel. See links.md.
#tcp_congestion: bbr

# Directories that this master watches, on one master only: for example {base: [/srv/salt]}. See files.md.
#file_roots: {}
#pillar_roots: {}

# Files and directories outside those that links may lead to.
#file_link_targets: []
#pillar_link_targets: []

# MiB from which the repository of files, and that of pillar, takes only small pushes; the same on every master.
#repository_mib: 20480

# Git repositories that the leader fetches; the same on every master.
#gitfs_remotes: []
#git_pillar: []
#gitfs_update_interval: 60
