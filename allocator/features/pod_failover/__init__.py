"""With `--pod-failover`: takes the pods of a dead node out of the Services, long before Kubernetes does.

Speakers report dead nodes in their Leases, and the controller sets the condition Ready of the node's pods to
False.  `feature.py` attaches it; start at `driver.py`.

- A speaker that crashes, stops or is updated is never a reason, because its node's pods still work.
- Every controller does this and not only the leader, because the leader may run on the dead node.  The other
  controllers wait 0.3 s, and find nothing left to do.  A JSON patch tests the old condition first, so the
  order does not matter.
- No state needs to survive.  A controller that starts looks for pods that an earlier one has left unready on
  a node that works.  If no controller runs, the kubelet corrects the condition, some seconds later.
- After one action for a node, the next needs a new failure.  A pod that became ready after the reports stays
  ready, because that proves that its kubelet works.
- The dead node may have run one of several API servers.  So reports and changes use new connections, and the
  kernel closes connections after 3 s without a packet.
"""
