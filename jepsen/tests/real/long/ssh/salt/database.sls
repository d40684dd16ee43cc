/srv/database:
  file.directory
