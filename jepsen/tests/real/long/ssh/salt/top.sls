base:
  'web*':
    - app
  'db*':
    - database
