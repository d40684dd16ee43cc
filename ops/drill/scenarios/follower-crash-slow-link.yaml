# Uses a slow link in place of a slow disk. A link can be delayed on any cluster without root, and
# it holds up the majority in the same way. Keep the delay at 25 ms or less: above that, the profile
# `auto` would switch to other timings and the masters would restart.
id: follower-crash-slow-link
drill: D3
title: A follower crashes while the link to another is slow
hypothesis: >-
  With one follower down, every write waits for the remaining follower and is slower by the delay of
  the link. The leader does not change, and nothing is lost.
preconditions: { masters_min: 3 }
actions:
  - { do: slow, target: leader, delay_ms: 20, for_ms: 25000 }
  - { do: crash, target: follower, at_ms: 5000, for_ms: 15000 }
objectives: { write_gap_ms: 6000, minion_gap_p99_ms: 20000 }
