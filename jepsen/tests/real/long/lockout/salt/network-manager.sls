# Leaves a wrong address on the device, which a reload of the profiles does not change.
change-address:
  cmd.run:
    - name: |
        nmcli connection modify wired ipv4.addresses 10.99.1.10/24 ipv4.gateway 10.99.1.1
        nmcli connection up wired
