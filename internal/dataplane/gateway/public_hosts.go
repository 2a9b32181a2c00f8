package gateway

// PublicHosts maps each host name that the public listeners serve to its service. It omits
// NAME.fairlead.internal and the aliases for traffic tags.
func (g *Gateway) PublicHosts() map[string]string {
	ix := g.router.index
	ix.mu.RLock()
	defer ix.mu.RUnlock()
	hosts := make(map[string]string, len(ix.public.names))
	for _, host := range ix.public.names {
		table, key := ix.public.table(host)
		hosts[host] = table[key][0].svc.name
	}
	return hosts
}
