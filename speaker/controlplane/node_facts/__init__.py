"""Publishes the addresses, subnets and gateways of this node in its Lease.

- The Node owns the Lease.  So the facts are known while the speaker is updated.
- No Service gets an address that a node had in the last ten minutes. keepalived and kube-vip move addresses,
  and for a moment no node has them.  To free such an address earlier, remove the annotation
  `crier.dev/former-node-addresses` from the Lease.
- The Lease also has the addresses at which a probe has found another host
  (`crier/kube/model/taken_addresses.py`).
- An admission policy lets each speaker write only the objects of its own node.
- Older speakers and controllers read and write these facts in annotations of the ConfigurationStates.  A
  speaker writes them there, too, while such a program runs.  It knows that of speakers by their gossip
  metadata, and of the leading controller by the controller's Lease.
"""
