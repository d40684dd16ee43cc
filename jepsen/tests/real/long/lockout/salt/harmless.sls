{% from 'macros.jinja' import firewall %}
{{ firewall('input', 'tcp dport 23 drop') }}
