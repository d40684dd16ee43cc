# Revokes a key while one master is cut off and has just restarted. That master has outdated cluster
# state and must not act on it.
id: revoke-in-partition
drill: D14
title: A key is revoked during a partition
hypothesis: >-
  A master that starts while it is cut off cannot know which keys are still accepted, so it admits
  no minions. No master serves the minion whose key was revoked.
preconditions: { masters_min: 3 }
actions:
  - { do: cut, target: follower, held_by: others, for_ms: 25000 }
  - { do: crash, target: follower, at_ms: 500, for_ms: 1500 }
  - { do: revoke, at_ms: 1500, for_ms: 20000 }
objectives: { write_gap_ms: 5000, revoked_ms: 5000 }
