# Simulates a low and then a full disk on the leader. Nothing is written to fill the disk: the
# master's free-space check is overridden.
id: disk-full
drill: D8
title: The leader's disk fills up
hypothesis: >-
  A master that is running out of disk space warns early and transfers leadership to a master with
  free space. One full disk does not stop the cluster. The master resumes automatically when space
  is available again.
preconditions: { masters_min: 3 }
actions:
  - { do: disk, target: leader, level: low, for_ms: 25000 }
  - { do: disk, target: leader, level: full, at_ms: 8000, for_ms: 17000 }
objectives: { write_gap_ms: 10000, minion_gap_p99_ms: 30000 }
