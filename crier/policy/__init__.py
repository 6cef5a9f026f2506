"""The rules that the controller, the speakers and the command `crier` share, so that all three agree.

A rule about addresses has one of three homes:

- `crier/policy/`: which addresses may be used at all.  "192.0.2.1 is a gateway, so no Service may have it."
- `allocator/addresses/`: which Service gets which of them.  "`web` gets the lowest free one, 192.0.2.10."
- `crier/election/`: which node announces an address.  "Only node-1 and node-2 are in its subnet."

This package also says which version of an invalid object is used, which valid settings are probably mistakes,
and what Kubernetes makes of selectors, taints and NetworkPolicies.  Its functions take the objects that
`crier/kube/model/` has decoded, and do no I/O.
"""
