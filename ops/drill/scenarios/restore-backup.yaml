# A backup is unproven until it was restored: into an empty cluster on this machine, which is compared and thrown away.
id: restore-backup
drill: D12
title: A backup is restored and compared
hypothesis: >-
  A backup taken under load is whole, a new cluster can be made of it, and that one holds the keys, the settings and the jobs that
  this one held at the backup's point of the log.
actions:
  - { do: restore }
objectives: { write_gap_ms: 3000 }
