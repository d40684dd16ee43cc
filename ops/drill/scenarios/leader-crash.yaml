# Stops the leader's process without warning, as `kill -9` would.
id: leader-crash
drill: D1
title: The leader crashes
hypothesis: >-
  Another master becomes the leader within a few election timeouts, and writes pause until then. The
  crashed master's minions connect to other masters. Nothing that was acknowledged is lost or runs
  twice. The crashed master comes back as a follower.
preconditions: { masters_min: 3 }
actions:
  - { do: crash, target: leader, for_ms: 20000 }
objectives: { write_gap_ms: 8000, minion_gap_p99_ms: 20000 }
