package options

import (
	"errors"
	"net/netip"
	"time"
)

// Proxy configures how a gateway forwards requests. A zero limit selects the default of its flag.
type Proxy struct {
	BodyTimeout    time.Duration  `placeholder:"60s" default:"60s" help:"Maximum pause in a request body. After this long, the body must also average 500 bytes per second. Slower requests get a 408 unless the response has started."`
	TrustedProxies []netip.Prefix `name:"trusted-proxy" placeholder:"CIDR" help:"Proxies in front of the gateway. Others' forwarding headers are replaced."`

	MaxUpgrades int    `placeholder:"N" default:"1000" help:"Maximum number of WebSockets, other upgraded connections and TCP connections to each instance."`
	AccessLog   string `placeholder:"FILE" help:"Append one JSON line per request to FILE, or to standard output if FILE is -."`
	TraceLimit  int    `placeholder:"N" default:"100" help:"Maximum number of requests to trace per second, whatever clients ask for."`
}

// Validate rejects flags whose limits are not positive.
func (p Proxy) Validate() error {
	switch {
	case p.BodyTimeout <= 0:
		return errors.New("--body-timeout must be positive")
	case p.MaxUpgrades <= 0:
		return errors.New("--max-upgrades must be positive")
	case p.TraceLimit <= 0:
		return errors.New("--trace-limit must be positive")
	}
	return nil
}
