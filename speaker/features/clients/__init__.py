"""Tells from the real clients whether a port works, without sending anything.

The BPF program of connection persistence counts each port's attempts and replies.  Once a second, this
feature turns them into a state for `/status`, metrics, and the trigger of the serving tests.  A
node without the program reports nothing, so its VIPs are only `announced`.  The alert `CrierClientsFail`
in the chart judges the metrics of each node and port.

    feature.py  the hooks for the control plane: chooses the ports, and reports
    history.py  decides a port's state
"""
