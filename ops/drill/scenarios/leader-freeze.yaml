# The leader stands still with its connections open: harder to notice than a crash, because nothing is closed.
id: leader-freeze
drill: D2
title: The leader stands still for 30 s
hypothesis: >-
  The others elect a leader although no connection was closed. When the frozen one goes on it finds out that it leads no more
  before it answers any request, and serves nothing old as new.
preconditions: { masters_min: 3 }
actions:
  - { do: freeze, target: leader, for_ms: 30000 }
objectives: { write_gap_ms: 10000, minion_gap_p99_ms: 30000 }
