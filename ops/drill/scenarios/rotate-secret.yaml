# Replaces the cluster encryption key while the cluster is in use.
id: rotate-secret
drill: D17
title: The cluster encryption key is rotated under load
hypothesis: >-
  Every master receives the new key before it is used. Writes and jobs are not affected.
actions:
  - { do: rotate_secret }
  - { do: wait, for_ms: 5000 }
objectives: { write_gap_ms: 4000 }
