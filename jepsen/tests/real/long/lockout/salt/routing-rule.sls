# Sends all traffic to a VPN gateway that does not exist, with the rules of wg-quick.
route-through-vpn:
  cmd.run:
    - name: |
        ip route add default via 10.78.1.254 table 51820
        ip rule add not fwmark 51820 table 51820
        ip rule add table main suppress_prefixlength 0
