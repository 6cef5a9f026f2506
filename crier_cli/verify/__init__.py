"""`crier verify`: an end-to-end test that creates a Service for each pool, and connects to it from the nodes.

`command.py` runs the test.  `objects.py` plans its Services and pods, and `stage.py` creates them.
`backend.py` and `client.py` run in these pods.  `findings.py` judges the clients' reports, and `failover.py`
adds a restart.

- The clients write their reports to their logs.  So `crier` needs no route to the nodes.  It works wherever
  `kubectl logs` works.
- Each client connects in two ways.  Through its own kernel, kube-proxy sends the connection to the server
  without the LAN.  So the client also sends an ARP request or neighbor solicitation, and then a TCP SYN to
  the MAC address that replied (`crier/net/lan_client.py`).  This is what another host on the LAN sees.
- One namespace has everything, so one deletion cleans up.  The pods of a run that was killed end by
  themselves after five minutes.  Then the next run deletes its namespace.
- The reason for a failure is that of `crier why`, which uses the same function.
"""
