# Crashes the leader while a schedule of the drill runs every second.
id: schedule-failover
title: The leader crashes during a schedule
hypothesis: >-
  The new leader continues the schedule, and catches up on the runs that were due during the
  election. The schedule runs its command exactly once for every second.
preconditions: { masters_min: 3, minions_min: 1 }
actions:
  - { do: start, workload: schedule, for_ms: 15000 }
  - { do: crash, target: leader, at_ms: 2500, for_ms: 10000 }
objectives: { write_gap_ms: 8000 }
