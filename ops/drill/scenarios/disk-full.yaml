# The leader's disk seems to run out of room, in two steps. No byte is written for it: the product's own guard is told.
id: disk-full
drill: D8
title: The leader's disk fills
hypothesis: >-
  A master that runs out of room says so early and gives the leadership to one that has some. One full disk does not stop the cluster, and when
  there is room again it goes on by itself.
preconditions: { masters_min: 3 }
actions:
  - { do: disk, target: leader, level: low, for_ms: 25000 }
  - { do: disk, target: leader, level: full, at_ms: 8000, for_ms: 17000 }
objectives: { write_gap_ms: 10000, minion_gap_p99_ms: 30000 }
