{% from 'macros.jinja' import firewall %}
{{ firewall('output', 'ip daddr 127.0.0.2 drop') }}
