# Every master ends in order and starts again, one after the other, the leader last: what an upgrade does.
id: rolling-restart
drill: D6
title: Rolling restart
hypothesis: >-
  Leadership is handed over before it is missed, minions move before their master ends, and no client that waits for a job notices.
preconditions: { masters_min: 3 }
actions:
  - { do: restart, target: each }
objectives: { write_gap_ms: 4000, minion_gap_p99_ms: 30000 }
recovery_s: 120
