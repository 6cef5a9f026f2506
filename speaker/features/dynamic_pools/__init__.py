"""The speaker's part that all *dynamic pools* share: IPAddressPools whose addresses come from the LAN.

    feature.py      follows the addresses that the controller has published, and reports to the controller
    interfaces.py   finds this node's interface on the LAN of a pool

`../lan_prefix` and `../dhcp` build on it.  `crier/kube/model/dynamic_pools.py` describes the messages.
"""
