{% from 'macros.jinja' import address %}
{{ address('10.99.1.10/24') }}
