"""`crier check --cluster`: says what would change if Crier replaced MetalLB.  It only reads.

snapshot.py       reads the cluster; `workloads.py` decodes MetalLB's Deployment and DaemonSet
forecast.py       runs the controller's allocator on the snapshot
findings.py       finds the objects and settings that Crier would refuse or ignore
installation.py   recognizes how MetalLB was installed, and has the matching steps
command.py        puts them together, and prints the result
"""
