# Takes the network from the next agent, and does not start one.
/etc/systemd/system/saltern-minion.service.d/hardening.conf:
  file.managed:
    - contents: |
        [Service]
        PrivateNetwork=yes
