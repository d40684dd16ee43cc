# D3 speaks of a slow disk. What can be done on any real cluster without root is a slow way: the majority has to wait for it alike.
# More than 25 ms would be another distance: the profile `auto` would follow it, and masters would start anew for that.
id: follower-crash-slow-link
drill: D3
title: A follower crashes while another answers late
hypothesis: >-
  With one follower gone, every write waits for the one that is left, and takes as much longer as that one is late. The leader
  stays, and nothing is lost.
preconditions: { masters_min: 3 }
actions:
  - { do: slow, target: leader, delay_ms: 20, for_ms: 25000 }
  - { do: crash, target: follower, at_ms: 5000, for_ms: 15000 }
objectives: { write_gap_ms: 6000, minion_gap_p99_ms: 20000 }
