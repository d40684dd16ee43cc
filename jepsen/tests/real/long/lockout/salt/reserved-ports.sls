# Reserves all ephemeral ports. Removing the file does not reset the kernel's value.
/etc/sysctl.d/60-node-ports.conf:
  file.managed: [contents: net.ipv4.ip_local_reserved_ports = 30000-65535, makedirs: true]
load-settings:
  cmd.run:
    - name: /lib/systemd/systemd-sysctl /etc/sysctl.d/60-node-ports.conf
    - onchanges: [file: /etc/sysctl.d/60-node-ports.conf]
