# Pins the hardware address of a gateway that has been replaced.
pin-gateway:
  cmd.run: [name: 'ip neighbor replace 10.78.1.1 lladdr 02:00:00:00:00:fe dev eth0 nud permanent']
