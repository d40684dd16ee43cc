/etc/saltern/minion.yaml:
  file.managed: [contents: 'master: [unclosed']
saltern-minion:
  service.running: [watch: [file: /etc/saltern/minion.yaml]]
