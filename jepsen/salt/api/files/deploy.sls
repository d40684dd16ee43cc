ping:
  salt.function:
    - name: test.ping
    - tgt: minion-1
