# Cuts off the largest possible minority of the masters, including the leader, from the other
# masters. Minions and operators can still reach them.
id: minority-isolated
drill: D5
title: A minority that includes the leader is isolated
hypothesis: >-
  The majority elects a new leader. The isolated masters refuse writes with an error, and their
  minions move to a working master. Returns that were sent during the partition are neither lost nor
  duplicated.
preconditions: { masters_min: 3 }
actions:
  - { do: cut, target: leader-minority, for_ms: 25000 }
objectives: { write_gap_ms: 8000, minion_gap_p99_ms: 30000 }
