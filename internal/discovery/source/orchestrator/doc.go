// Package orchestrator discovers the instances that other systems run, such as Kubernetes and ECS. It
// stores the configured sources, runs a [Provider] for each on the leader, and decides which sources
// may provide each service.
package orchestrator
