# The leader's process ends at once, in the middle of whatever it does, as by kill -9 or a panic of its kernel.
id: leader-crash
drill: D1
title: The leader crashes
hypothesis: >-
  Another master leads within a few election timeouts. Writes pause for that long, its minions attach elsewhere, and nothing
  that was acknowledged is lost or done twice. The master comes back as a follower.
preconditions: { masters_min: 3 }
actions:
  - { do: crash, target: leader, for_ms: 20000 }
objectives: { write_gap_ms: 8000, minion_gap_p99_ms: 20000 }
