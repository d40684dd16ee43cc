# The state secret is replaced while the cluster works.
id: rotate-secret
drill: D17
title: The state secret rotates under load
hypothesis: >-
  Every master holds the new secret before it is in force; writes and jobs do not notice.
actions:
  - { do: rotate_secret }
  - { do: wait, for_ms: 5000 }
objectives: { write_gap_ms: 4000 }
