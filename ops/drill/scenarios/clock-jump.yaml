# The leader's wall clock jumps ahead by an hour, and back.
id: clock-jump
drill: D16
title: The leader's clock jumps by an hour
hypothesis: >-
  The truth's time neither jumps with it nor goes back when it is mended: no job expires early, no lease breaks, and nothing notices
  but the doctor.
actions:
  - { do: clock, target: leader, offset_ms: 3600000, for_ms: 20000 }
objectives: { write_gap_ms: 4000, minion_gap_p99_ms: 20000 }
