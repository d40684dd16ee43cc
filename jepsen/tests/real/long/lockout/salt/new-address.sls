{% from 'macros.jinja' import address %}
{{ address('10.78.1.77/24') }}
