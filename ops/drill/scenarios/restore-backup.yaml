# Tests a backup by restoring it into a temporary cluster on this machine. The drill compares that
# cluster with the original, and then deletes it.
id: restore-backup
drill: D12
title: A backup is restored and compared
hypothesis: >-
  A backup that is taken under load is intact and can be restored. The restored cluster has the
  keys, settings and jobs that the original had when the backup was taken.
actions:
  - { do: restore }
objectives: { write_gap_ms: 3000 }
