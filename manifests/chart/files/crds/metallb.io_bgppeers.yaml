apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: bgppeers.metallb.io
spec:
  group: metallb.io
  scope: Namespaced
  names:
    kind: BGPPeer
    listKind: BGPPeerList
    plural: bgppeers
    singular: bgppeer
  versions:
    - name: v1beta1
      served: true
      storage: false
      deprecated: true
      deprecationWarning: v1beta1 is deprecated, please use v1beta2
      subresources:
        status: {}
      additionalPrinterColumns:
        - name: Address
          type: string
          jsonPath: .spec.peerAddress
        - name: ASN
          type: string
          jsonPath: .spec.peerASN
        - name: BFD Profile
          type: string
          jsonPath: .spec.bfdProfile
        - name: Multi Hops
          type: string
          jsonPath: .spec.ebgpMultiHop
      schema:
        openAPIV3Schema:
          type: object
          description: A BGP router to which the speakers announce addresses. Use v1beta2.
          properties:
            apiVersion:
              type: string
            kind:
              type: string
            metadata:
              type: object
            spec:
              type: object
              required:
                - myASN
                - peerASN
                - peerAddress
              description: The address of the router and the settings of the BGP session.
              properties:
                myASN:
                  type: integer
                  format: int64
                  description: AS number of the speakers.
                  minimum: 0
                  maximum: 4294967295
                peerASN:
                  type: integer
                  format: int64
                  description: AS number of the peer. Set either this or dynamicASN.
                  minimum: 0
                  maximum: 4294967295
                peerAddress:
                  type: string
                  description: IP address of the peer. Set either this or interface.
                  maxLength: 64
                  x-kubernetes-validations:
                    - rule: >-
                        self == '' || self.matches('^((25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)\\.){3}(25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)$') || self.matches('(?i)^(([\\da-f]{1,4}:){6,7}[\\da-f.]+|([\\da-f]{1,4}(:[\\da-f]{1,4})*)?::(([\\da-f]{1,4}:)*[\\da-f.]+)?)$')
                      message: 'invalid BGPPeer address: must be an IP address'
                      messageExpression: >-
                        "invalid BGPPeer address " + "'" + self.replace("\n", "↵") + "'" + ": must be an IP address" + (self.matches("^([0-9.]+|.*[]]):[0-9]+$") ? "; write the port into peerPort" : "")
                sourceAddress:
                  type: string
                  description: Address from which the speaker connects.
                  maxLength: 64
                  x-kubernetes-validations:
                    - rule: >-
                        self == '' || self.matches('^((25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)\\.){3}(25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)$') || self.matches('(?i)^(([\\da-f]{1,4}:){6,7}[\\da-f.]+|([\\da-f]{1,4}(:[\\da-f]{1,4})*)?::(([\\da-f]{1,4}:)*[\\da-f.]+)?)$')
                      message: 'invalid source IP: must be an IP address'
                      messageExpression: >-
                        "invalid source IP " + "'" + self.replace("\n", "↵") + "'" + ": must be an IP address"
                routerID:
                  type: string
                  description: 'BGP identifier of the speaker: an IPv4 address.'
                  maxLength: 64
                  x-kubernetes-validations:
                    - rule: >-
                        self == '' || self.matches('^((25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)\\.){3}(25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)$') && self != '0.0.0.0'
                      message: 'invalid router ID: must be an IPv4 address'
                      messageExpression: >-
                        "invalid router ID " + "'" + self.replace("\n", "↵") + "'" + ": must be an IPv4 address"
                password:
                  type: string
                  description: Password for TCP MD5. passwordSecret is safer, because this text is visible
                    to everyone who may read the BGPPeer.
                  maxLength: 80
                bfdProfile:
                  type: string
                  description: Name of the BFDProfile for the session. Without it, the session has no
                    BFD.
                  maxLength: 253
                ebgpMultiHop:
                  type: boolean
                  description: Set this if the peer has another AS number and is more than one hop away.
                peerPort:
                  type: integer
                  format: int32
                  description: TCP port of the peer.
                  minimum: 0
                  maximum: 16384
                holdTime:
                  type: string
                  description: The session ends if the peer sends nothing for this time. At least 3s;
                    0 turns this off.
                  maxLength: 32
                  x-kubernetes-validations:
                    - rule: >-
                        self.matches('^(0|(([0-9]+([.][0-9]*)?|[.][0-9]+)(ns|us|ms|s|m|h))+)$') &&
                        (duration(self).getSeconds() == 0 || duration(self).getSeconds() >= 3) && duration(self).getSeconds() <= 65535
                      message: 'invalid hold time: must be 0 or >=3s, such as 90s, and at most 65535s'
                      messageExpression: >-
                        "invalid hold time " + "'" + self.replace("\n", "↵") + "'" + ": must be 0 or >=3s, such as 90s, and at most 65535s"
                keepaliveTime:
                  type: string
                  description: Time between keepalive messages. The default is a third of the hold time.
                  maxLength: 32
                  x-kubernetes-validations:
                    - rule: >-
                        self.matches('^(0|(([0-9]+([.][0-9]*)?|[.][0-9]+)(ns|us|ms|s|m|h))+)$') && duration(self).getSeconds() <= 65535
                      message: 'invalid keepaliveTime: must be a duration, such as 30s, and at most 65535s'
                      messageExpression: >-
                        "invalid keepaliveTime " + "'" + self.replace("\n", "↵") + "'" + ": must be a duration, such as 30s, and at most 65535s"
                nodeSelectors:
                  type: array
                  description: 'Nodes that connect to this peer: those that match at least one selector.
                    Without selectors, all nodes.'
                  items:
                    type: object
                    properties:
                      matchLabels:
                        type: object
                        additionalProperties:
                          type: string
                        description: Labels that the object must have, with their values.
                      matchExpressions:
                        type: array
                        description: Further conditions. The object must meet all of them.
                        items:
                          type: object
                          required:
                            - key
                            - operator
                            - values
                          properties:
                            key:
                              type: string
                              description: Name of the label.
                            operator:
                              type: string
                              description: 'The condition: In, NotIn, Exists or DoesNotExist.'
                            values:
                              type: array
                              minItems: 1
                              items:
                                type: string
                              description: Values for In and NotIn. Empty for Exists and DoesNotExist.
            status:
              type: object
              description: Not used.
    - name: v1beta2
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - name: Address
          type: string
          jsonPath: .spec.peerAddress
        - name: ASN
          type: string
          jsonPath: .spec.peerASN
        - name: BFD Profile
          type: string
          jsonPath: .spec.bfdProfile
        - name: Multi Hops
          type: string
          jsonPath: .spec.ebgpMultiHop
      schema:
        openAPIV3Schema:
          type: object
          description: A BGP router to which the speakers announce addresses.
          properties:
            apiVersion:
              type: string
            kind:
              type: string
            metadata:
              type: object
            spec:
              type: object
              required:
                - myASN
              description: The address of the router and the settings of the BGP session.
              properties:
                myASN:
                  type: integer
                  format: int64
                  description: AS number of the speakers.
                  minimum: 0
                  maximum: 4294967295
                peerASN:
                  type: integer
                  format: int64
                  description: AS number of the peer. Set either this or dynamicASN.
                  minimum: 0
                  maximum: 4294967295
                dynamicASN:
                  type: string
                  description: 'Accept the AS number that the peer sends: `external` any number except
                    ours, `internal` only ours.'
                  enum:
                    - internal
                    - external
                localASN:
                  type: integer
                  format: int64
                  description: AS number that the speakers use with this peer instead of myASN.
                  minimum: 1
                  maximum: 4294967295
                peerAddress:
                  type: string
                  description: IP address of the peer. Set either this or interface.
                  maxLength: 64
                  x-kubernetes-validations:
                    - rule: >-
                        self == '' || self.matches('^((25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)\\.){3}(25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)$') || self.matches('(?i)^(([\\da-f]{1,4}:){6,7}[\\da-f.]+|([\\da-f]{1,4}(:[\\da-f]{1,4})*)?::(([\\da-f]{1,4}:)*[\\da-f.]+)?)$')
                      message: 'invalid BGPPeer address: must be an IP address'
                      messageExpression: >-
                        "invalid BGPPeer address " + "'" + self.replace("\n", "↵") + "'" + ": must be an IP address" + (self.matches("^([0-9.]+|.*[]]):[0-9]+$") ? "; write the port into peerPort" : "")
                interface:
                  type: string
                  description: Network interface of an unnumbered session, in which the peer has no configured
                    address.
                  maxLength: 15
                sourceAddress:
                  type: string
                  description: Address from which the speaker connects.
                  maxLength: 64
                  x-kubernetes-validations:
                    - rule: >-
                        self == '' || self.matches('^((25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)\\.){3}(25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)$') || self.matches('(?i)^(([\\da-f]{1,4}:){6,7}[\\da-f.]+|([\\da-f]{1,4}(:[\\da-f]{1,4})*)?::(([\\da-f]{1,4}:)*[\\da-f.]+)?)$')
                      message: 'invalid source IP: must be an IP address'
                      messageExpression: >-
                        "invalid source IP " + "'" + self.replace("\n", "↵") + "'" + ": must be an IP address"
                peerPort:
                  type: integer
                  format: int32
                  description: TCP port of the peer.
                  minimum: 1
                  maximum: 16384
                  default: 179
                holdTime:
                  type: string
                  description: The session ends if the peer sends nothing for this time. At least 3s;
                    0 turns this off.
                  maxLength: 32
                  x-kubernetes-validations:
                    - rule: >-
                        self.matches('^(0|(([0-9]+([.][0-9]*)?|[.][0-9]+)(ns|us|ms|s|m|h))+)$') &&
                        (duration(self).getSeconds() == 0 || duration(self).getSeconds() >= 3) && duration(self).getSeconds() <= 65535
                      message: 'invalid hold time: must be 0 or >=3s, such as 90s, and at most 65535s'
                      messageExpression: >-
                        "invalid hold time " + "'" + self.replace("\n", "↵") + "'" + ": must be 0 or >=3s, such as 90s, and at most 65535s"
                keepaliveTime:
                  type: string
                  description: Time between keepalive messages. The default is a third of the hold time.
                  maxLength: 32
                  x-kubernetes-validations:
                    - rule: >-
                        self.matches('^(0|(([0-9]+([.][0-9]*)?|[.][0-9]+)(ns|us|ms|s|m|h))+)$') && duration(self).getSeconds() <= 65535
                      message: 'invalid keepaliveTime: must be a duration, such as 30s, and at most 65535s'
                      messageExpression: >-
                        "invalid keepaliveTime " + "'" + self.replace("\n", "↵") + "'" + ": must be a duration, such as 30s, and at most 65535s"
                connectTime:
                  type: string
                  description: Time between two attempts to connect.
                  maxLength: 32
                  x-kubernetes-validations:
                    - rule: 'self.matches(''^(0|(([0-9]+([.][0-9]*)?|[.][0-9]+)(ns|us|ms|s|m|h))+)$'') &&
                        duration(self).getSeconds() >= 1 && duration(self).getSeconds() <= 65535'
                      message: 'connect time should be between 1 seconds to 65535, such as 10s'
                      messageExpression: '"connect time should be between 1 seconds to 65535, such as 10s; not "
                        + self'
                    - rule: '!self.matches(''^(0|(([0-9]+([.][0-9]*)?|[.][0-9]+)(ns|us|ms|s|m|h))+)$'') ||
                        duration(self).getMilliseconds() % 1000 == 0'
                      message: 'connect time should contain a whole number of seconds'
                routerID:
                  type: string
                  description: 'BGP identifier of the speaker: an IPv4 address.'
                  maxLength: 64
                  x-kubernetes-validations:
                    - rule: >-
                        self == '' || self.matches('^((25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)\\.){3}(25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)$') && self != '0.0.0.0'
                      message: 'invalid router ID: must be an IPv4 address'
                      messageExpression: >-
                        "invalid router ID " + "'" + self.replace("\n", "↵") + "'" + ": must be an IPv4 address"
                nodeSelectors:
                  type: array
                  description: 'Nodes that connect to this peer: those that match at least one selector.
                    Without selectors, all nodes.'
                  items:
                    type: object
                    description: A label selector. An empty one matches all objects.
                    x-kubernetes-map-type: atomic
                    properties:
                      matchLabels:
                        type: object
                        additionalProperties:
                          type: string
                          maxLength: 63
                        description: Labels that the object must have, with their values.
                      matchExpressions:
                        type: array
                        x-kubernetes-list-type: atomic
                        description: Further conditions. The object must meet all of them.
                        items:
                          type: object
                          required:
                            - key
                            - operator
                          properties:
                            key:
                              type: string
                              minLength: 1
                              maxLength: 317
                              description: Name of the label.
                            operator:
                              type: string
                              enum:
                                - In
                                - NotIn
                                - Exists
                                - DoesNotExist
                              description: 'The condition: In, NotIn, Exists or DoesNotExist.'
                            values:
                              type: array
                              x-kubernetes-list-type: atomic
                              items:
                                type: string
                                maxLength: 63
                              description: Values for In and NotIn. Empty for Exists and DoesNotExist.
                password:
                  type: string
                  description: Password for TCP MD5. passwordSecret is safer, because this text is visible
                    to everyone who may read the BGPPeer.
                  maxLength: 80
                passwordSecret:
                  type: object
                  x-kubernetes-map-type: atomic
                  description: The Secret with the password for TCP MD5. Its type must be kubernetes.io/basic-auth.
                  properties:
                    name:
                      type: string
                      description: Name of the Secret.
                      maxLength: 253
                    namespace:
                      type: string
                      description: Ignored, as in MetalLB. The Secret must be in the speakers' namespace.
                      maxLength: 63
                bfdProfile:
                  type: string
                  description: Name of the BFDProfile for the session. Without it, the session has no
                    BFD.
                  maxLength: 253
                enableGracefulRestart:
                  type: boolean
                  description: Ask the peer to keep the routes while a speaker restarts (RFC 4724).
                  x-kubernetes-validations:
                    - rule: self == oldSelf
                      message: EnableGracefulRestart cannot be changed after creation
                ebgpMultiHop:
                  type: boolean
                  description: Set this if the peer has another AS number and is more than one hop away.
                vrf:
                  type: string
                  description: Name of the VRF for the session.
                  maxLength: 15
                disableMP:
                  type: boolean
                  description: Deprecated. It has no effect.
                  default: false
                dualStackAddressFamily:
                  type: boolean
                  description: Announce IPv4 and IPv6 addresses in the same session.
                  default: false
              x-kubernetes-validations:
                - rule: self.myASN != 0
                  message: missing local ASN
                - rule: (has(self.peerASN) && self.peerASN != 0) || (has(self.dynamicASN) && self.dynamicASN !=
                    '')
                  message: missing peer ASN and dynamicASN
                - rule: '!((has(self.peerASN) && self.peerASN != 0) && (has(self.dynamicASN) && self.dynamicASN
                    != ''''))'
                  message: both peer ASN and dynamicASN specified
                - rule: (has(self.peerAddress) && self.peerAddress != '') || (has(self.interface) && self.interface
                    != '')
                  message: peer has no Address or Interface specified
                - rule: '!((has(self.peerAddress) && self.peerAddress != '''') && (has(self.interface) && self.interface
                    != ''''))'
                  message: peer has both Address and Interface specified
                - rule: '!(has(self.ebgpMultiHop) && self.ebgpMultiHop && has(self.peerASN) && self.peerASN ==
                    self.myASN)'
                  message: invalid ebgp-multihop parameter set for an ibgp peer
                - rule: '!(has(self.password) && self.password != '''' && has(self.passwordSecret) && has(self.passwordSecret.name)
                    && self.passwordSecret.name != '''')'
                  message: can not have both password and secret ref set
                - rule: >-
                    !has(self.keepaliveTime) || !has(self.holdTime) ||
                    !self.keepaliveTime.matches('^(0|(([0-9]+([.][0-9]*)?|[.][0-9]+)(ns|us|ms|s|m|h))+)$') ||
                    !self.holdTime.matches('^(0|(([0-9]+([.][0-9]*)?|[.][0-9]+)(ns|us|ms|s|m|h))+)$') ||
                    duration(self.keepaliveTime) <= duration(self.holdTime)
                  message: 'keepaliveTime must be lower than holdTime'
                - rule: >-
                    !has(self.keepaliveTime) || has(self.holdTime) ||
                    !self.keepaliveTime.matches('^(0|(([0-9]+([.][0-9]*)?|[.][0-9]+)(ns|us|ms|s|m|h))+)$') ||
                    duration(self.keepaliveTime).getSeconds() <= 21845
                  message: 'without holdTime, keepaliveTime must be at most 21845s, because the hold time is three times as long'
            status:
              type: object
              description: Not used.
  conversion:
    strategy: None
