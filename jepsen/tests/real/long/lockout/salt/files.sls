{% for number in range(10) %}
/srv/file-{{ number }}:
  file.managed: [contents: new]
{% endfor %}
