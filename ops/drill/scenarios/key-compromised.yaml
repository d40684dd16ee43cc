# Revokes a minion's key and measures the time until no master serves that minion. Choose the minion
# with --sacrifice MINION.
id: key-compromised
drill: D14
title: A minion's key is compromised
hypothesis: >-
  Within seconds of the key's rejection, the minion is disconnected from every master and receives
  no more jobs. The drill accepts the key again at the end.
actions:
  - { do: revoke, for_ms: 10000 }
objectives: { write_gap_ms: 3000, revoked_ms: 5000 }
