# The leader and as many others as may be lost are cut off from the rest, but not from their minions and operators.
id: minority-isolated
drill: D5
title: A minority with the leader is isolated
hypothesis: >-
  The majority elects a leader. The isolated masters acknowledge nothing and say so; their minions find a master that works, and
  what they returned meanwhile is neither lost nor done twice.
preconditions: { masters_min: 3 }
actions:
  - { do: cut, target: leader-minority, for_ms: 25000 }
objectives: { write_gap_ms: 8000, minion_gap_p99_ms: 30000 }
