# Moves the leader's minions and its leadership to other masters, and then undrains it.
id: drain
title: The leader is drained
hypothesis: >-
  Minions move one at a time, and connect to a new master before they leave the old one. Leadership
  is transferred. Clients that are waiting for a job are not affected.
preconditions: { masters_min: 2 }
actions:
  - { do: drain, target: leader, for_ms: 45000 }
objectives: { write_gap_ms: 4000, minion_gap_p99_ms: 30000 }
