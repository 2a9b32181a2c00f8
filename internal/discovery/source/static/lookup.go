package static

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
)

const (
	lookupInterval       = 5 * time.Second
	lookupTimeout        = 8 * time.Second // allows for a first DNS server that does not answer
	maxConcurrentLookups = 32
	// maxAddresses limits the instances of one name, because someone else may control its records.
	maxAddresses = 256
)

// Lookup resolves a host name, as [net.Resolver.LookupNetIP] does.
type Lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)

// answer is the result of resolving a name. The zero value means that there is none yet.
type answer struct {
	addresses []string // sorted
	err       error
	at        time.Time // when the lookup started
}

// resolve returns the usable IPv4 addresses of a name or, if it has none, its IPv6 addresses. It holds one of
// the slots meanwhile.
func (l Lookup) resolve(ctx context.Context, slots chan struct{}, host string) (a answer) {
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
	case <-ctx.Done():
		return answer{err: fmt.Errorf("cannot resolve %s: %w", host, ctx.Err()), at: time.Now()}
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	a.at = time.Now()
	var cause error
	for _, network := range []string{"ip4", "ip6"} {
		found, err := l(ctx, network, host)
		if dnsErr, ok := errors.AsType[*net.DNSError](err); ok && !dnsErr.IsNotFound || err != nil && ctx.Err() != nil {
			if cause = err; ok {
				cause = errors.New(dnsErr.Err) // without the name
			}
			break // a failed query does not show that the name lacks such addresses
		}
		for _, ip := range found {
			if err := (remote.Dialer{}).Check(netip.AddrPortFrom(ip, 0)); err != nil {
				cause = err
			} else if ip = ip.Unmap(); !ip.IsUnspecified() && ip.Zone() == "" {
				a.addresses = append(a.addresses, ip.String())
			}
		}
		if slices.Sort(a.addresses); len(a.addresses) > 0 {
			a.addresses = slices.Compact(a.addresses)
			a.addresses = a.addresses[:min(len(a.addresses), maxAddresses)]
			return a
		}
	}
	a.err = fmt.Errorf("cannot resolve %s: %w", host, cmp.Or(cause, errNoAddress))
	return a
}

var errNoAddress = errors.New("there is no such name, or it has no address")
