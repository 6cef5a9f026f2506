# As much of FRR-K8s' kinds as the tests need: the fields that Crier uses, and what the API adds by itself.
# Before you add a field, look up its name and type in FRR-K8s' API reference.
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
                  properties:
                    matchLabels: {type: object, additionalProperties: {type: string}}
                bgp:
                  type: object
                  properties:
                    bfdProfiles:
                      type: array
                      items:
                        type: object
                        properties:
                          name: {type: string}
                          receiveInterval: {type: integer}
                          transmitInterval: {type: integer}
                          detectMultiplier: {type: integer}
                          echoInterval: {type: integer}
                          minimumTtl: {type: integer}
                          echoMode: {type: boolean}
                          passiveMode: {type: boolean}
                    routers:
                      type: array
                      items:
                        type: object
                        properties:
                          asn: {type: integer}
                          id: {type: string}
                          vrf: {type: string}
                          prefixes: &prefixes {type: array, items: {type: string}}
                          neighbors:
                            type: array
                            items:
                              type: object
                              properties:
                                asn: {type: integer}
                                localASN: {type: integer}
                                port: {type: integer}
                                dynamicASN: {type: string}
                                address: {type: string}
                                interface: {type: string}
                                sourceaddress: {type: string}
                                holdTime: {type: string}
                                keepaliveTime: {type: string}
                                connectTime: {type: string}
                                bfdProfile: {type: string}
                                password: {type: string}
                                ebgpMultiHop: {type: boolean}
                                enableGracefulRestart: {type: boolean}
                                passwordSecret: {type: object, properties: {name: {type: string}}}
                                toAdvertise:
                                  type: object
                                  properties:
                                    allowed: {type: object, properties: {prefixes: *prefixes}}
                                    withCommunity:
                                      type: array
                                      items: {type: object, properties: {community: {type: string}, prefixes: *prefixes}}
                                    withLocalPref:
                                      type: array
                                      items: {type: object, properties: {localPref: {type: integer}, prefixes: *prefixes}}
                                    withAsPathPrepend:
                                      type: array
                                      items: {type: object, properties: {asPathPrepend: {type: integer}, prefixes: *prefixes}}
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
