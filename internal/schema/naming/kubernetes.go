package naming

// MeshAlias returns the alias of the service that stands for a Kubernetes Service with routes. The node proxies of
// the source's cluster lead the Service's own names to it. Only an operator can add an alias, so no tenant can
// capture those names.
func MeshAlias(source, namespace, service string) string {
	return service + "." + namespace + "." + source + ".kubernetes.internal"
}
