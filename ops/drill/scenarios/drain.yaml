# A master's minions and leadership leave it in order, and may come back.
id: drain
title: The leader is drained
hypothesis: >-
  Minions are asked to move one after the other and have a new master before they leave the old one; leadership is handed over;
  no client that waits for a job notices.
preconditions: { masters_min: 2 }
actions:
  - { do: drain, target: leader, for_ms: 45000 }
objectives: { write_gap_ms: 4000, minion_gap_p99_ms: 30000 }
