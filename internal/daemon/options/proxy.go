package options

import (
	"errors"
	"net/netip"
	"time"
)

// Proxy configures how a gateway forwards requests. A zero limit selects the default of its flag.
type Proxy struct {
	BodyTimeout    time.Duration  `name:"body-timeout" placeholder:"20s" default:"20s" help:"Maximum pause in a request body. After this long, the body must also average 500 bytes per second. Slower requests get a 408 unless the response has started. Default: ${default}."`
	TrustedProxies []netip.Prefix `name:"trusted-proxy" placeholder:"CIDR" help:"Networks of the proxies in front of the gateway, such as 10.0.0.0/8. Forwarding headers from other peers are replaced."`
	MaxUpgrades    int            `name:"max-upgrades" placeholder:"N" default:"1000" help:"Maximum number of WebSockets, other upgraded connections and TCP connections to each instance. Default: ${default}."`
	AccessLog      string         `name:"access-log" placeholder:"FILE" help:"Append one JSON line per request to FILE, or to standard output if FILE is -."`
	TraceLimit     int            `name:"trace-limit" placeholder:"N" default:"100" help:"Maximum number of requests to trace per second, whatever clients ask for. Default: ${default}."`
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
