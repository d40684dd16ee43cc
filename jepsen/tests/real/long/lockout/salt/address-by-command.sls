# Leaves a wrong address in the memory of systemd-networkd.
change-address:
  cmd.run:
    - name: sed -i 's|Address=.*|Address=10.99.1.10/24|' /etc/systemd/network/eth0.network && networkctl reload
