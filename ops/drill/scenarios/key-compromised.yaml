# The key of a minion is revoked (give one up with --sacrifice MINION); the time until no master serves it is measured.
id: key-compromised
drill: D14
title: A minion's key is compromised
hypothesis: >-
  Within seconds of the rejection no master has a session with the minion, and no job reaches it. Its key is accepted again at the
  end.
actions:
  - { do: revoke, for_ms: 10000 }
objectives: { write_gap_ms: 3000, revoked_ms: 5000 }
