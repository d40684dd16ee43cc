# Leaves a failed unit, and a wrong address on an interface that ifupdown takes to be down.
change-address:
  cmd.run:
    - name: |
        sed -i 's/10.78.1/10.99.1/; $a up false' /etc/network/interfaces
        systemctl restart networking || true
