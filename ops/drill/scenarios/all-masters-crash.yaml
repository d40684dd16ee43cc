# Every master's process ends at once. A drill cannot take the power away: what the kernel holds for the disks survives here.
id: all-masters-crash
drill: D13
title: All masters crash at once
hypothesis: >-
  While no master runs, nothing is acknowledged. When they are back they elect a leader by themselves, hold everything that was
  acknowledged, and minions deliver what they finished meanwhile.
preconditions: { below_quorum: true }
actions:
  - { do: crash, target: all, for_ms: 8000 }
objectives: { write_gap_ms: 30000, minion_gap_p99_ms: 45000 }
recovery_s: 120
