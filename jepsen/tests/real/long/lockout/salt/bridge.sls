# Connects a bridge for virtual machines to the network, but leaves the address on the port.
connect-bridge:
  cmd.run: [name: ip link set br0 up && ip link set eth0 master br0]
