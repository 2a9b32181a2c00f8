package sourcetest

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"sync"
)

// DNS is a fake resolver. The zero value knows no names.
type DNS struct{ records sync.Map }

// Set replaces the IP addresses of a name, or of *.DOMAIN.
func (d *DNS) Set(name string, addresses ...string) *DNS {
	d.records.Store(name, addresses)
	return d
}

// Lookup is like [net.Resolver.LookupNetIP], for the networks ip4 and ip6.
func (d *DNS) Lookup(_ context.Context, network, name string) (out []netip.Addr, _ error) {
	record, ok := d.records.Load(name)
	if !ok {
		record, _ = d.records.Load("*." + name[strings.LastIndex(name, ".")+1:])
	}
	addresses, _ := record.([]string)
	for _, address := range addresses {
		if ip := netip.MustParseAddr(address); ip.Is4() == (network == "ip4") {
			out = append(out, ip)
		}
	}
	if len(out) == 0 {
		return nil, &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
	}
	return out, nil
}
