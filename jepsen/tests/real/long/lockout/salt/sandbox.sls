# Takes the network from the next agent. Processes that are already running keep it.
/etc/systemd/system/saltern-minion.service.d/hardening.conf:
  file.managed:
    - contents: |
        [Service]
        PrivateNetwork=yes
saltern-minion:
  service.running: [watch: [file: /etc/systemd/system/saltern-minion.service.d/hardening.conf]]
