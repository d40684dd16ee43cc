# Changes the file that the agent and the guard are running.
forbid-program:
  cmd.run: [name: chmod 644 /usr/bin/saltern-minion]
