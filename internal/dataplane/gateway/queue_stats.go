package gateway

// queueStats contains one group's gauge values.
type queueStats struct {
	service, group            string
	waiting, permits, credits int
}

func (rt *router) queueStats() []queueStats {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	out := make([]queueStats, 0, len(rt.shards))
	for k, sh := range rt.shards {
		sh.mu.Lock()
		s := queueStats{service: k.Service, group: k.Group, waiting: sh.q.Waiting()}
		for _, in := range sh.q.Instances() {
			s.permits += in.InUse()
			s.credits += in.Owned()
		}
		sh.mu.Unlock()
		out = append(out, s)
	}
	return out
}
