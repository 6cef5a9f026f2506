apiVersion: v2
name: crds
description: The CRDs that Helm must create before it reads a pool of the same release; see templates/crds.yaml of Crier
type: application
version: 1.0.0
