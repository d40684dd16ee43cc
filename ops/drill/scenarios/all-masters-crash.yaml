# Crashes every master's process at the same time. This is not a power failure: data in the kernel's
# page cache survives.
id: all-masters-crash
drill: D13
title: All masters crash at once
hypothesis: >-
  While no master is running, no write is acknowledged. After they restart, the masters elect a
  leader automatically and still have every acknowledged write. Minions deliver the returns of jobs
  that finished during the outage.
preconditions: { below_quorum: true }
actions:
  - { do: crash, target: all, for_ms: 8000 }
objectives: { write_gap_ms: 30000, minion_gap_p99_ms: 45000 }
recovery_s: 120
