"""`crier why SERVICE`: follows the path from a client to a Service, and says where it breaks.

A step is one stage of that path with its result, such as the allocation of the address or the ARP reply.
This folder runs the tests, and puts the steps in order.  The explanation of each fault comes from
`crier/diagnosis/checks/`.

  command.py          puts the parts together; `explanation.py` prints the result
  speaker_probes.py   lets the speakers test the Service
  local_probes.py     tests it from this machine; `client_location.py` says what that proves
  service_path.py     lists the steps that the cluster's state shows, with `owner.py`, `node_roles.py`,
                      `dynamic_pools.py` and `egress.py`
  client_path.py      turns the results of the tests into steps, and into the table of `port_table.py`
  idle_ports.py       keeps the idle ports of a range from counting as faults
  conclusion.py       words the verdict
"""
