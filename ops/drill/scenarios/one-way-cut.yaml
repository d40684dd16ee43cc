# A master hears the others, and they do not hear it: half a partition, which heartbeats in one direction only do not notice.
id: one-way-cut
drill: D5
title: The leader hears and is not heard
hypothesis: >-
  A leader that no follower hears is replaced although it hears them all, and steps down because no majority answers it.
preconditions: { masters_min: 3 }
actions:
  - { do: cut, target: leader, direction: out, for_ms: 20000 }
objectives: { write_gap_ms: 8000, minion_gap_p99_ms: 30000 }
