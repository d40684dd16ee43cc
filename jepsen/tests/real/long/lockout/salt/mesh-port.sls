{% from 'macros.jinja' import firewall %}
{{ firewall('input', 'ct state new th dport 4510 drop') }}
