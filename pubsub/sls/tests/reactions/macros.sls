{% macro echo(name, text) -%}
{{ name }}:
  local.test.echo:
    - tgt: [{{ data.id }}, log-1]
    - tgt_type: list
    - arg:
      - {{ text }}
{%- endmacro %}
{% macro job(name) -%}
{{ name }}:
  local.test.arg:
    {{ caller() | trim | indent(4) }}
{%- endmacro %}
{% set options %}
- tgt: log-1
- arg: [{{ data.data.text | string | upper }}]
{% endset %}
{% load_yaml as loaded %}
target: log-1
text: {{ data.data.text }}
{% endload %}
{{ echo('joined', 'note-' ~ data.data.text) }}
{% call job('called') %}
- tgt: {{ loaded.target }}
- arg: [{{ loaded.text | yaml }}]
{% endcall %}
block:
  local.test.arg:
{% filter indent(4, true) %}{{ options }}{% endfilter %}
