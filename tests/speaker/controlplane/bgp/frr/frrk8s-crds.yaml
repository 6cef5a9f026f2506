# As much of FRR-K8s' kinds as the tests need: their names, and what the API adds by itself.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: frrconfigurations.frrk8s.metallb.io
spec:
  group: frrk8s.metallb.io
  scope: Namespaced
  names: {kind: FRRConfiguration, listKind: FRRConfigurationList, plural: frrconfigurations, singular: frrconfiguration}
  versions:
    - name: v1beta1
      served: true
      storage: true
      subresources:
        status: {}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              properties:
                nodeSelector:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                bgp:
                  type: object
                  properties:
                    bfdProfiles:
                      type: array
                      items:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    routers:
                      type: array
                      items:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          neighbors:
                            type: array
                            items:
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                              properties:
                                disableMP:
                                  type: boolean
                                  default: false
                                dualStackAddressFamily:
                                  type: boolean
                                  default: false
            status:
              type: object
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: bgpsessionstates.frrk8s.metallb.io
spec:
  group: frrk8s.metallb.io
  scope: Namespaced
  names: {kind: BGPSessionState, listKind: BGPSessionStateList, plural: bgpsessionstates, singular: bgpsessionstate}
  versions:
    - name: v1beta1
      served: true
      storage: true
      subresources:
        status: {}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
            status:
              type: object
              properties:
                bgpStatus: {type: string}
                bfdStatus: {type: string}
                node: {type: string}
                peer: {type: string}
                vrf: {type: string}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: frrnodestates.frrk8s.metallb.io
spec:
  group: frrk8s.metallb.io
  scope: Cluster
  names: {kind: FRRNodeState, listKind: FRRNodeStateList, plural: frrnodestates, singular: frrnodestate}
  versions:
    - name: v1beta1
      served: true
      storage: true
      subresources:
        status: {}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
            status:
              type: object
              properties:
                lastConversionResult: {type: string}
                lastReloadResult: {type: string}
                runningConfig: {type: string}
