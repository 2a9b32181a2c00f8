package api

import (
	"cmp"
	"context"
	"net"
	"strconv"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// accessReader describes how services can be reached through gateways.
type accessReader struct {
	state    *state.Reader
	gateways state.GatewayLister
}

// lookup is like describe for the named service. The result is only informative, so it is empty if
// the store fails.
func (a *accessReader) lookup(ctx context.Context, name string) (url string, access *fairleadv1.Condition) {
	decision, err := a.state.Access(ctx, name)
	if err != nil {
		return "", nil
	}
	return a.describe(decision)
}

// describe explains a decision. url is empty unless public listeners serve the service.
func (a *accessReader) describe(decision exposure.Access) (url string, access *fairleadv1.Condition) {
	if decision.Visibility == routing.Public {
		url = cmp.Or(a.certificates(decision).URL, a.publicURL(naming.LocalHost(decision.Service)))
	}
	return url, wire.ConditionProto(decision.Condition())
}

func (a *accessReader) https(ctx context.Context, name string) explain.HTTPS {
	decision, _ := a.state.Access(ctx, name) // without it, only the shared host names are missing
	decision.Service = name
	return a.certificates(decision)
}

func (a *accessReader) certificates(decision exposure.Access) explain.HTTPS {
	return explain.DescribeHTTPS(decision.Service, decision.HostNames, a.gateways.States(), time.Now())
}

// publicURL returns the URL at which clients reach hostName through a gateway. The port is that of a
// gateway, preferably a connected one. It is omitted if no gateway is known.
func (a *accessReader) publicURL(hostName string) string {
	address := ""
	for _, g := range a.gateways.States() {
		if g.PublicAddress != "" && (address == "" || g.Connected) {
			address = g.PublicAddress
			if g.Connected {
				break
			}
		}
	}
	return naming.URL(hostName, portOf(address))
}

func portOf(address string) uint16 {
	_, port, _ := net.SplitHostPort(address) // empty on error
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return 0
	}
	return uint16(n)
}
