# Crashes the master with the most minions, so that they all reconnect to the other masters at once.
id: stampede
drill: D15
title: The master with the most minions crashes
hypothesis: >-
  The other masters admit the reconnecting minions at a rate that they can handle. Jobs and writes
  continue in the meantime.
preconditions: { masters_min: 3, minions_min: 1 }
actions:
  - { do: crash, target: most-minions, for_ms: 30000 }
objectives: { write_gap_ms: 10000, minion_gap_p99_ms: 30000 }
