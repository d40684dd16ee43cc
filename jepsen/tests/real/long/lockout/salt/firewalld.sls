# Adds a policy, because a zone does not filter outgoing connections.
block-egress:
  cmd.run:
    - name: |
        firewall-cmd --permanent --new-policy egress
        firewall-cmd --permanent --policy egress --add-ingress-zone HOST
        firewall-cmd --permanent --policy egress --add-egress-zone ANY
        firewall-cmd --permanent --policy egress --set-target DROP
        firewall-cmd --reload
