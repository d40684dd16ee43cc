# Takes the masters out of the set of allowed destinations.
replace-members:
  cmd.run:
    - name: |
        ipset flush masters
        ipset add masters 10.99.0.0/24
