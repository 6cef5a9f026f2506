"""Reads the state of a running cluster, for the command `crier` and the controller's status page.

`reader.py` reads objects from the Kubernetes API, and JSON documents from Crier's pods: the controller, and a
speaker on each node.  `crier.documents` defines these documents, and `cluster.py` the result, which
`crier.diagnosis` judges.

In a large cluster, `selection.py` chooses the speakers to ask by their profiles (`profiles.py`), and
`inference.py` builds the documents of the rest.  `focus.py` limits a reading to one Service.
"""
