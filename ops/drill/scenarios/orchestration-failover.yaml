# Crashes the leader in the middle of a step of the drill's orchestration.
id: orchestration-failover
title: The leader crashes during an orchestration
hypothesis: >-
  The new leader waits for the step that is running, and then starts the others. Every step runs
  exactly once, and the orchestration succeeds.
preconditions: { masters_min: 3, minions_min: 1 }
actions:
  - { do: start, workload: orchestration, for_ms: 15000 }
  - { do: crash, target: leader, at_ms: 2500, for_ms: 10000 }
objectives: { write_gap_ms: 8000 }
