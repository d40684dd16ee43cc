# Holds the run until the test removes /run/paused.
pause:
  cmd.run: [name: 'touch /run/paused; while [ -e /run/paused ]; do sleep 0.1; done']
