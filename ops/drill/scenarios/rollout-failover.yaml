# Crashes the leader during the first wave of a rollout whose change fails on two of the canaries.
id: rollout-failover
title: The leader crashes during a rollout
hypothesis: >-
  The new leader continues the rollout, and no minion applies the change twice. The rollout stops at
  its failure budget of 1, so only one of the two minions on which the change fails ever gets it.
preconditions: { masters_min: 3, minions_min: 3 }
actions:
  - { do: start, workload: rollout, for_ms: 15000 }
  - { do: crash, target: leader, at_ms: 2500, for_ms: 10000 }
objectives: { write_gap_ms: 8000 }
