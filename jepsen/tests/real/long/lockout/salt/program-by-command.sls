# Replaces the program as a package manager would, with one that cannot start.
break-program:
  cmd.run: [name: cp --remove-destination /bin/false /usr/bin/saltern-minion]
