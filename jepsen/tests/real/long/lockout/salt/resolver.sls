/etc/resolv.conf:
  file.managed: [contents: nameserver 10.78.1.250]
