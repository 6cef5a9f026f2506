"""Pod failover (`--pod-failover`): reports dead nodes, so that their pods leave the Services within seconds.

Kubernetes needs most of a minute to notice a dead node.  The data plane knows after `--hiccup-time` that
it is down.  `lost_nodes.py` lists these nodes, and `report_writer.py` tells the controller, which marks their
pods as not ready.
"""
