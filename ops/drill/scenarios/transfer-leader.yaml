# Transfers leadership gracefully. This is the least disruptive drill, so run it first.
id: transfer-leader
title: Leadership is transferred
hypothesis: >-
  Another master becomes the leader immediately, without waiting for an election timeout. Writes
  pause for less than a second, and no minion moves.
preconditions: { masters_min: 2 }
actions:
  - { do: transfer }
  - { do: wait, for_ms: 5000 }
objectives: { write_gap_ms: 3000 }
