# Moves the leader's wall clock forward by one hour, and then back.
id: clock-jump
drill: D16
title: The leader's clock jumps by an hour
hypothesis: >-
  The cluster's time does not jump forward with the clock, and does not go back when the clock is
  corrected. No job or lease expires early. Only `saltern doctor` reports the problem.
actions:
  - { do: clock, target: leader, offset_ms: 3600000, for_ms: 20000 }
objectives: { write_gap_ms: 4000, minion_gap_p99_ms: 20000 }
