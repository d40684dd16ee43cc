# Crashes the leader while a rule of the drill reacts to a stream of events.
id: reaction-failover
title: The leader crashes during reactions
hypothesis: >-
  The new leader continues at the first event that has had no reaction. The rule runs its command
  exactly once for every event that was acknowledged.
preconditions: { masters_min: 3, minions_min: 1 }
actions:
  - { do: start, workload: reaction, for_ms: 15000 }
  - { do: crash, target: leader, at_ms: 2500, for_ms: 10000 }
objectives: { write_gap_ms: 8000 }
