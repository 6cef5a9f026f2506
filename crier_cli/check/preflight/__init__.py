"""`crier check --cluster`, the preflight: predicts what would change if Crier replaced MetalLB in a cluster.

It also prints the steps of the migration: a shell script for the tool with which MetalLB was installed.

It only reads, and only the first three modules do I/O.

snapshot.py        reads the cluster; `workloads.py` decodes MetalLB's Deployment and DaemonSet
related_objects.py reads the objects of other programs that the migration affects
inventory.py       lists the objects that belong to the same Helm release, Kustomization or Application
helm_values.py     finds the keys of the Helm values that Crier's chart does not know
managers.py        finds out who manages the installation
webhooks.py        finds the webhook configurations that lose their server
deletions.py       finds the objects that the migration deletes
settings.py        splits a workload into settings; `stock.py` has those that MetalLB ships
differences.py     decides what becomes of each other setting
carry_over.py      writes the kustomization or the Helm values that keep these settings
forecast.py        predicts the addresses, with the controller's allocator
metallb.py         finds what MetalLB's speakers announce, by the rules of their version
speakers.py        predicts what Crier's speakers announce, with their planners
announcements.py   compares both
findings.py        finds the objects, versions and managers that stand in the way
migration.py       decides what the steps must carry over and protect
installation.py    has the steps for each installer
result.py          puts the parts together; `command.py` prints the result

`stock.py` and `deletions.py` list the settings and objects that MetalLB ships.  All others are reported.
"""
