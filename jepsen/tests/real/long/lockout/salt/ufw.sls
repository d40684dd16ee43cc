# Changes both the files of ufw and its loaded rules.
block-egress:
  cmd.run:
    - name: |
        ufw default deny outgoing
