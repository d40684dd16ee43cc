# Creates a one-way partition: the leader receives messages from the other masters, but they receive
# none from it.
id: one-way-cut
drill: D5
title: The leader can receive but cannot send
hypothesis: >-
  The followers elect a new leader, even though their messages still reach the old one. The old
  leader steps down because no majority responds to it.
preconditions: { masters_min: 3 }
actions:
  - { do: cut, target: leader, direction: out, for_ms: 20000 }
objectives: { write_gap_ms: 8000, minion_gap_p99_ms: 30000 }
