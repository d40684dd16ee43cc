{% from 'macros.jinja' import firewall %}
{{ firewall('output', 'ct state new drop') }}
