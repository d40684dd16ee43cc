# Leaves a wrong address in the files that netplan generates.
change-address:
  cmd.run:
    - name: |
        sed -i s/10.78.1/10.99.1/ /etc/netplan/eth0.yaml
        netplan apply
