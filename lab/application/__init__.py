"""Runs a small application on a lab cluster, and watches it with several kinds of clients while a node fails.

Unlike the rest of the lab, this cluster has a real kube-controller-manager, and its pods have network
namespaces of their own.  Only the kubelets are imitated.
"""
