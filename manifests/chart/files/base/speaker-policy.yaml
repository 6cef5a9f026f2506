# Each speaker writes only about its own node.  So a stolen token cannot speak for other nodes.  The token names the node
# since Kubernetes 1.30.  Older API servers reject this kind, so manifests/before-1.30 leaves it out.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: crier-speaker.metallb-system
  labels:
    app: metallb
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [coordination.k8s.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [leases]
      - apiGroups: [metallb.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources:
          - configurationstates
          - configurationstates/status
          - servicel2statuses
          - servicel2statuses/status
          - servicebgpstatuses
          - servicebgpstatuses/status
  matchConditions:
    - name: speaker
      expression: request.userInfo.username == "system:serviceaccount:metallb-system:speaker"
  variables:
    - name: node
      expression: >-
        has(request.userInfo.extra) && "authentication.kubernetes.io/node-name" in request.userInfo.extra ?
        request.userInfo.extra["authentication.kubernetes.io/node-name"][0] : ""
    - name: name
      expression: >-
        request.operation == "DELETE" ? dyn(oldObject).metadata.name : dyn(object).?metadata.name.orValue("")
    - name: isOfService
      expression: request.resource.resource in ["servicel2statuses", "servicebgpstatuses"]
    # A name that is too long for a label, or for the name of an object, is cut. Then an annotation has all of it.
    - name: isAnnotated
      expression: >-
        [dyn(object), dyn(oldObject)].all(each, each == null ||
        each.?metadata.annotations["crier.dev/node-name"].orValue("") == variables.node)
  validations:
    - expression: variables.node != ""
      message: the token of a speaker must name its node
      reason: Forbidden
    - expression: >-
        variables.isOfService || variables.name == "speaker-" + variables.node ||
        (size(variables.node) > 245 && variables.isAnnotated && size(variables.name) == 253 &&
        variables.name.startsWith("speaker-" + variables.node.substring(0, 229)))
      message: a speaker may write only the Lease and the ConfigurationState with the name of its own node
      reason: Forbidden
    # While a speaker is away, another one writes the ServiceL2Status of its node. The new owner of a VIP deletes that of
    # the former one.
    - expression: >-
        !variables.isOfService || request.resource.resource == "servicel2statuses" ||
        [dyn(object), dyn(oldObject)].all(each, each == null ||
        ((each.?metadata.labels["metallb.io/node"].orValue("") == variables.node ||
        (size(variables.node) > 63 && variables.isAnnotated &&
        each.?metadata.labels["metallb.io/node"].orValue("").startsWith(variables.node.substring(0, 46) + "_"))) &&
        each.?status.node.orValue(variables.node) == variables.node))
      message: a speaker may write only ServiceBGPStatuses of its own node
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: crier-speaker.metallb-system
  labels:
    app: metallb
spec:
  policyName: crier-speaker.metallb-system
  validationActions: [Deny]
