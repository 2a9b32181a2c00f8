apiVersion: v2
name: fairlead
description: Fairlead's control plane, relays, gateways, agents and probers
type: application
version: 0.1.0
# The gateways use the preStop sleep action.
kubeVersion: ">=1.30.0-0"
