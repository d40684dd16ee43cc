# The second command fails, so the link never comes up again.
bounce-link:
  cmd.run: [name: ip link set eth0 down && ip link set eth1 up]
