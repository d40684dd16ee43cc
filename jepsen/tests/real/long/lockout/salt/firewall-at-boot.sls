{% from 'macros.jinja' import firewall_file %}
{{ firewall_file('input', 'policy drop') }}
reboot:
  system.reboot: [onchanges: [file: /etc/nftables.conf], timeout: 300]
/srv/after:
  file.managed: [contents: after]
