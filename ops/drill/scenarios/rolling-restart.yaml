# Restarts every master gracefully, one at a time and the leader last, as an upgrade does.
id: rolling-restart
drill: D6
title: Rolling restart
hypothesis: >-
  The leader transfers leadership before it stops, and minions move before their master stops.
  Clients that are waiting for a job are not affected.
preconditions: { masters_min: 3 }
actions:
  - { do: restart, target: each }
objectives: { write_gap_ms: 4000, minion_gap_p99_ms: 30000 }
recovery_s: 120
