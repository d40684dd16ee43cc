# Cuts off all masters in one region from the other masters and from their minions. The drill
# chooses the smallest region that does not contain the leader.
id: region-lost
drill: D4
title: A region is lost
hypothesis: >-
  The remaining masters are a majority and continue without a significant pause. Minions of the lost
  region connect to other masters. The region's masters catch up when they are reachable again.
preconditions: { masters_min: 3 }
actions:
  - { do: cut, target: other-region, minions: true, for_ms: 30000 }
objectives: { write_gap_ms: 5000, minion_gap_p99_ms: 30000 }
