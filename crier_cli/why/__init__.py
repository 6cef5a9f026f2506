"""`crier why SERVICE`: follows the path from a client to a Service, and says where it breaks.

A step is one stage of that path with its result, such as the allocation of the address or the ARP reply.

  steps.py            names the steps
  service_path.py     derives the steps from the state of the cluster
  speaker_probes.py   lets the speakers (Crier's pods on the nodes) connect to the Service
  local_probes.py     connects from this machine; `client_location.py` says what that proves
  client_path.py      turns the results of both into steps, and into the table of `port_table.py`
  conclusion.py       words the verdict; `causes.py` chooses the fault that it names
  command.py          puts the parts together and prints the result; `egress.py` adds the SNAT of the pods
"""
