# All masters of the smallest region that the leader is not in vanish: from the others and from their minions.
id: region-lost
drill: D4
title: A region is lost
hypothesis: >-
  The rest is a majority and goes on without a pause worth naming. Minions of the lost region attach elsewhere, and its masters
  catch up when they are back.
preconditions: { masters_min: 3 }
actions:
  - { do: cut, target: other-region, minions: true, for_ms: 30000 }
objectives: { write_gap_ms: 5000, minion_gap_p99_ms: 30000 }
