# Gives the next agent another configuration file, and takes the network from it.
/etc/saltern/other.yaml:
  file.copy: [source: /etc/saltern/minion.yaml]

/etc/systemd/system/saltern-minion.service.d/other.conf:
  file.managed:
    - contents: |
        [Service]
        Environment=SALTERN_MINION_CONFIG=/etc/saltern/other.yaml
        PrivateNetwork=yes
