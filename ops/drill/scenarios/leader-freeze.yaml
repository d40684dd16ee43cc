# Pauses the leader's process. This is harder to detect than a crash, because its connections stay
# open.
id: leader-freeze
drill: D2
title: The leader freezes for 30 s
hypothesis: >-
  The other masters elect a new leader even though no connection was closed. When the frozen master
  resumes, it learns that it is no longer the leader before it responds to any request, and does not
  present stale data as current.
preconditions: { masters_min: 3 }
actions:
  - { do: freeze, target: leader, for_ms: 30000 }
objectives: { write_gap_ms: 10000, minion_gap_p99_ms: 30000 }
