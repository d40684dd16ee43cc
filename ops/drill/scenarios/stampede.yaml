# The master with the most minions dies, and all of them come to the others at once.
id: stampede
drill: D15
title: The master with the most minions crashes
hypothesis: >-
  The others let the orphaned minions in at the pace that they can bear; other jobs and writes go on meanwhile.
preconditions: { masters_min: 3, minions_min: 1 }
actions:
  - { do: crash, target: most-minions, for_ms: 30000 }
objectives: { write_gap_ms: 10000, minion_gap_p99_ms: 30000 }
