# The burst is in bytes instead of kilobytes, so no IP packet fits into the bucket.
limit-bandwidth:
  cmd.run: [name: tc qdisc add dev eth0 root tbf rate 1mbit burst 32 latency 400ms]
