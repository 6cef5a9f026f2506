apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: bfdprofiles.metallb.io
spec:
  group: metallb.io
  scope: Namespaced
  names:
    kind: BFDProfile
    listKind: BFDProfileList
    plural: bfdprofiles
    singular: bfdprofile
  versions:
    - name: v1beta1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - name: Passive Mode
          type: boolean
          jsonPath: .spec.passiveMode
        - name: Transmit Interval
          type: integer
          jsonPath: .spec.transmitInterval
        - name: Receive Interval
          type: integer
          jsonPath: .spec.receiveInterval
        - name: Multiplier
          type: integer
          jsonPath: .spec.detectMultiplier
      schema:
        openAPIV3Schema:
          type: object
          description: The timers of BFD sessions. A BGPPeer refers to the profile by name.
          properties:
            apiVersion:
              type: string
            kind:
              type: string
            metadata:
              type: object
            spec:
              type: object
              description: The timers. The defaults are those of FRR.
              properties:
                receiveInterval:
                  type: integer
                  format: int32
                  description: Shortest interval in milliseconds in which this side can receive packets.
                    The default is 300.
                  minimum: 10
                  maximum: 60000
                transmitInterval:
                  type: integer
                  format: int32
                  description: Shortest interval in milliseconds in which this side sends packets. The
                    default is 300.
                  minimum: 10
                  maximum: 60000
                detectMultiplier:
                  type: integer
                  format: int32
                  description: The session is down after this number of missing packets in a row. The
                    default is 3.
                  minimum: 2
                  maximum: 255
                echoInterval:
                  type: integer
                  format: int32
                  description: Interval of echo packets in milliseconds. The default is 50.
                  minimum: 10
                  maximum: 60000
                echoMode:
                  type: boolean
                  description: Only with FRR, send echo packets to an IPv4 peer that is one hop away.
                    Crier's own BFD ignores this field and echoInterval.
                passiveMode:
                  type: boolean
                  description: Wait until the peer starts the session.
                minimumTtl:
                  type: integer
                  format: int32
                  description: Lowest TTL of accepted packets if the peer is several hops away. The default
                    is 254.
                  minimum: 1
                  maximum: 254
            status:
              type: object
              description: Not used.
