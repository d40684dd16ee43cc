# Leadership goes over in order: the smallest change of all, and the first drill to make.
id: transfer-leader
title: Leadership is handed over
hypothesis: >-
  Another master leads at once, without an election timeout: writes pause for less than a second, and no minion moves.
preconditions: { masters_min: 2 }
actions:
  - { do: transfer }
  - { do: wait, for_ms: 5000 }
objectives: { write_gap_ms: 3000 }
