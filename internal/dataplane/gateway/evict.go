package gateway

// EvictHost ends a host's stream and stops routing to its instances. It is for revoked hosts: the
// instances of a host that merely disconnects continue to serve. The caller must prevent the host
// from reconnecting.
func (g *Gateway) EvictHost(name string) {
	h := g.router.host(name)
	h.mu.Lock()
	defer h.mu.Unlock()
	if box := h.box.Swap(nil); box != nil {
		close(box.replaced)
	}
	clear(h.instances)
	for _, id := range g.router.instancesOf(h, nil) {
		g.router.removeInstance(h, id)
	}
}
