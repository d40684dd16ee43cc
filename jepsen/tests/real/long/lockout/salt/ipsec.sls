# Requires IPsec toward the masters' subnet before any key has been exchanged.
require-ipsec:
  cmd.run: [name: ip xfrm policy add dst 10.78.0.0/24 dir out tmpl proto esp mode transport]
