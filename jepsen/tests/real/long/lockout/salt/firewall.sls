{% from 'macros.jinja' import firewall %}
{{ firewall('input', 'policy drop') }}
