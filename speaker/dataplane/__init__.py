"""The speaker's first process, the data plane: responds to ARP and NDP, takes part in gossip, and runs BFD.

It knows nothing of Kubernetes.  Its child, the control plane, watches the API and sends it the VIPs.

    main.py             starts the tasks; `supervisor.py` keeps a control plane running
    dataplane.py        passes frames, gossip and timers to the core, and does the I/O that the core requests
    dataplane_core.py   makes all decisions, without I/O, with these folders:
    peers/                which speakers and nodes work
    ownership/            which speaker responds for a VIP
    self_check/           who really replies on the LAN
    l2/                 interfaces, ARP and NDP replies, gratuitous ARP
    reports/            tells the control plane and the log
"""
