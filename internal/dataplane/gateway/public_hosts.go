package gateway

import (
	"strings"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// PublicHosts maps each host name that the public listeners serve to its service. It omits
// NAME.fairlead.internal and the aliases for traffic tags.
func (g *Gateway) PublicHosts() map[string]string {
	hosts := map[string]string{}
	if ix := g.router.index.Load(); ix != nil {
		for _, host := range ix.public.names {
			svc := ix.public.exact[host]
			if domain, ok := strings.CutPrefix(host, naming.WildcardPrefix); ok {
				svc = ix.public.wildcard[domain]
			}
			hosts[host] = svc.name
		}
	}
	return hosts
}
