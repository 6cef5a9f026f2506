"""Pod failover (`--pod-failover`): reports dead nodes, so that their pods leave the Services within seconds.

Kubernetes needs most of a minute to notice a dead node.  Gossip notices it at once.  `lost_nodes.py` verifies
that the whole node is down, and `report_writer.py` tells the controller, which marks the pods as not ready.
"""
