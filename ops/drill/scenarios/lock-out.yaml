# Blocks one host's new connections to the masters in a guarded run, and measures the time until the
# host has undone that run. Choose the host with --sacrifice MINION. It needs nftables.
id: lock-out
title: A change cuts a host off
hypothesis: >-
  The host notices that it can make no new connection to a master, undoes the run by itself, and
  reports that. Nothing of the change is left, and the minion answers.
actions:
  - { do: lock_out, for_ms: 20000 }
objectives: { write_gap_ms: 3000, undone_ms: 50000 }
